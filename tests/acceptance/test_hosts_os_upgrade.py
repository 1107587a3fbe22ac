"""docs/os-upgrade.md, word for word, on three hosts behind firewalls; then one of them is lost."""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import psycopg
import pytest

from pgstead.waiting import wait
from support.hosts.firewalls import allow_only
from support.hosts.fixtures import hosts
from support.hosts.installed import OLDER
from support.hosts.lab import PROXY, THREE, Host
from support.hosts.stacks import BARE, SPARE, editing, hosts_of, leader_and_host
from support.hosts.systems import Options
from support.production import (
    PAGE,
    Hosts,
    Production,
    contents_at_rest,
    in_production,
    page_stack_file,
    page_step,
)
from support.stack import LONG_STALL

pytestmark = [pytest.mark.real, pytest.mark.exhaustive, pytest.mark.timeout(10800)]

OS_UPGRADE = PAGE.with_name("os-upgrade.md")

# What an operator would answer at the terminal.
ANSWERS = """
APT::Get::Assume-Yes "true";
Dpkg::Options { "--force-confdef"; "--force-confold"; };
"""

WORDS = """
CREATE TABLE words (
    of_database text UNIQUE,
    of_column text COLLATE "en_US" UNIQUE,
    of_icu text COLLATE "de-x-icu" UNIQUE
);
INSERT INTO words SELECT word, word, word
FROM generate_series(1, 3000) AS number, concat(chr(128000 + number), '-', number) AS word
"""

AMCHECK = """
SELECT bt_index_check(pg_class.oid, heapallindexed => true) FROM pg_class
JOIN pg_am ON pg_am.oid = relam WHERE amname = 'btree' AND relkind = 'i' AND relpersistence = 'p'
"""


def test_three_hosts_go_to_debian_13_and_postgresql_17_and_one_is_replaced(tmp_path: Path) -> None:
    with on_debian_12(tmp_path) as production:
        stack = production.stack
        last = leader_and_host(production.platform.lab, stack)[1]
        first, second = (host for host in hosts_of(production.platform.lab, stack) if host != last)
        follow(production, 1)
        follow(production, 2, first)
        assert_it_is_reported_and_serves_no_reads(production, first)
        follow(production, 2, second)
        follow(production, 4, last)
        assert_all_is_well(production, "15")
        upgrade_postgresql(production)
        assert_all_is_well(production, "17")
        replace_the_leaders_host(production)
        assert_all_is_well(production, "17")


@contextmanager
def on_debian_12(folder: Path) -> Iterator[Production]:
    document = page_stack_file()
    document["cluster"]["load_balancer"]["metrics"] = {}
    document["cluster"]["postgres"]["databases"] = {"texts": {"locale": "en_US.UTF-8"}}
    document["cluster"]["timings"] = LONG_STALL
    systems = dict.fromkeys(THREE, "bookworm") | {SPARE: "trixie"}
    with hosts(systems, Options(proxy=PROXY), with_packages=THREE.keys() - {BARE}) as lab:
        three = [lab.hosts[name] for name in THREE]
        for host in three:
            host.run("rm", "-f", OLDER)
            host.run("tee", "/etc/apt/apt.conf.d/90answers", given=ANSWERS)
            host.run(
                "debconf-set-selections", given="debconf debconf/frontend select Noninteractive"
            )
            allow_only(host, three)
        with lab.inside(), in_production(folder, Hosts(lab), document) as production:
            with psycopg.connect(production.admin, dbname="texts", autocommit=True) as session:
                session.execute("CREATE COLLATION IF NOT EXISTS \"en_US\" (locale = 'en_US.UTF-8')")
                session.execute(WORDS)
            production.expected = contents_at_rest(production.admin)
            production.await_equal_members()
            yield production


def follow(production: Production, step: int, host: Host | None = None) -> None:
    """Run the commands of a step, with that host in place of the page's."""
    for line in re.findall(r"^ +((?:pgstead|ssh) .*)", page_step(step, OS_UPGRADE), re.MULTILINE):
        program, *words = shlex.split(re.sub(r"\bdb\d\b", host.name, line) if host else line)
        if program == "ssh":
            assert host is not None
            host.ssh(*words[words.index(host.name) + 1 :])
        else:
            asks = words[0] in ("maintenance", "reindex", "upgrade") and "--check" not in words
            production.stack.run(*words, *(["--yes"] if asks else []))
    production.assert_nothing_is_lost()


def readers(production: Production) -> set[str]:
    """The addresses of the servers that answer on the port for reading."""
    dsn, found = production.stack.dsn("--read-only", "--with-password"), set()
    for _ in range(12):
        with psycopg.connect(dsn) as session:
            found.update(session.execute("SELECT host(inet_server_addr())").fetchone())
    return found


def assert_it_is_reported_and_serves_no_reads(production: Production, host: Host) -> None:
    assert host.address not in readers(production)
    problems = "\n".join(production.stack.status(code=1)["problems"])
    assert f"postgres-{host.name[-1]}" in problems
    assert "sorts" in problems


def upgrade_postgresql(production: Production) -> None:
    with editing(production.stack) as document:
        document["cluster"]["postgres"] |= page_stack_file(OS_UPGRADE)["cluster"]["postgres"]
    follow(production, 5)
    for host in hosts_of(production.platform.lab, production.stack):
        follow(production, 6, host)
        host.run("test", "-e", "/usr/lib/postgresql/15/bin/postgres", code=1)


def replace_the_leaders_host(production: Production) -> None:
    lab, stack = production.platform.lab, production.stack
    lost, spare = leader_and_host(lab, stack)[1], lab.hosts[SPARE]
    others = [host for host in hosts_of(lab, stack) if host != lost]
    lost.power_off()
    production.ledger.goes_on(180, rows=10)
    allow_only(spare, [*others, spare])
    with editing(stack) as document:
        document["platform"]["hosts"] = {
            host.name: host.address
            for host in (spare if each == lost else each for each in hosts_of(lab, stack))
        }
    refused = stack.run("up", "--yes", code=1).stderr
    assert f"host {SPARE} cannot reach port 2379, 2380, 4443, 4445, 5432 of host" in refused
    for host in others:
        allow_only(host, [*others, spare])
    stack.up()
    stack.run("switchover", "--to", f"postgres-{lost.name[-1]}", "--yes")


def assert_all_is_well(production: Production, major: str) -> None:
    """All hosts have Debian 13, both standbys serve reads, and each member's indexes are sound."""
    standbys = production.await_equal_members()
    production.assert_nothing_is_lost()
    assert production.stack.plan() == {}
    for host in hosts_of(production.platform.lab, production.stack):
        assert host.run("cat", "/etc/debian_version").stdout.startswith("13.")
    wait(lambda: len(readers(production)) == 2, deadline=60, what="both standbys to serve reads")
    for database in ("app", "texts"):
        with psycopg.connect(production.admin, dbname=database, autocommit=True) as leader:
            assert leader.info.server_version // 10000 == int(major)
            leader.execute("CREATE EXTENSION amcheck")
            for dsn in (production.admin, *standbys):
                assert_indexes_are_sound(dsn, database)
            leader.execute("DROP EXTENSION amcheck")


def assert_indexes_are_sound(dsn: str, database: str) -> None:
    with psycopg.connect(dsn, dbname=database, autocommit=True) as session:
        has_amcheck = "SELECT FROM pg_extension WHERE extname = 'amcheck'"
        wait(lambda: session.execute(has_amcheck).rowcount > 0, deadline=60, what="amcheck")
        assert session.execute(AMCHECK).rowcount > 100
