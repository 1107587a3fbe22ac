"""Hosts get another version of libc, one at a time. The database `archive` sorts by it."""

from __future__ import annotations

import inspect
from collections.abc import Iterator
from typing import Any

import psycopg
import pytest

import support.libc
from pgstead.waiting import wait
from support.hosts.lab import Host, Lab
from support.hosts.stacks import editing, host_of, hosts_of
from support.ledger import writing
from support.members import members
from support.stack import Stack

pytestmark = [pytest.mark.real, pytest.mark.timeout(2400)]

NEWER = "2.99"
DIFFERS = "it sorts text differently from the indexes"


def install_libc(host: Host, version: str) -> None:
    host.run("python3", "-", version, given=inspect.getsource(support.libc))


def ask(stack: Stack, statement: str) -> list[tuple[Any, ...]]:
    with psycopg.connect(stack.dsn("--admin", "--database", "archive"), autocommit=True) as session:
        cursor = session.execute(statement.encode())
        return cursor.fetchall() if cursor.description else []


def await_tags(stack: Stack, wanted: dict[str, str]) -> None:
    servers = members(stack)

    def are_there() -> bool:
        view = servers.api(next(iter(wanted))).cluster()
        return (
            wanted.items() <= {one.name: one.tags.get("collations") for one in view.members}.items()
        )

    wait(are_there, deadline=180, what=f"the tags {wanted}", interval=(0.5, 0.5))


def readers(dsn: str) -> set[str]:
    """The addresses of the servers to which the read port leads four open sessions."""
    sessions = [psycopg.connect(dsn) for _ in range(4)]
    found = {one.execute("select host(inet_server_addr())").fetchall()[0][0] for one in sessions}
    for one in sessions:
        one.close()
    return found


def await_readers(stack: Stack, *hosts: Host) -> None:
    dsn, wanted = stack.dsn("--read-only"), {host.address for host in hosts}

    def are_those() -> bool:
        try:
            return readers(dsn) == wanted
        except psycopg.OperationalError:  # HAProxy ends the sessions of a server that it takes out
            return False

    wait(are_those, deadline=120, what=f"reads on {wanted}", interval=(0.5, 0.5))


def differing(stack: Stack) -> dict[str, str]:
    """By machine. On a busy computer `status` has no time for every database, and names none."""

    def in_full() -> dict[str, str] | None:
        problems = [one for one in stack.status(code=1)["problems"] if DIFFERS in one]
        if not all(": database " in one for one in problems):
            return None
        return {one.partition(":")[0]: one for one in problems}

    return wait(in_full, deadline=180, what="a status that names the databases", may_be_empty=True)


@pytest.fixture
def libc(lab: Lab, stack: Stack) -> Iterator[str]:
    """The version that all hosts have at first."""
    version = hosts_of(lab, stack)[0].run("getconf", "GNU_LIBC_VERSION").stdout.split()[1]
    ask(stack, "create table names (name text primary key); insert into names values ('ö'), ('z')")
    yield version
    ask(stack, "drop table names")


def roles(stack: Stack) -> list[str]:
    """The leader, and then the standbys."""
    leader = stack.leader()
    return [leader, *sorted(members(stack).postgres.keys() - {leader})]


@pytest.mark.guards_data
def test_a_standby_whose_libc_is_upgraded_while_it_runs_gets_no_reads(
    lab: Lab, stack: Stack, libc: str
) -> None:
    _, first, second = roles(stack)
    install_libc(host_of(lab, stack, first), NEWER)
    await_tags(stack, {first: "different", second: "same"})
    servers = members(stack)
    answers = [servers.api(member)._probe("/replica") for member in (first, second)]
    assert [answer and answer.ok for answer in answers] == [False, True]
    ((machine, words),) = differing(stack).items()
    assert machine == first
    assert f"database archive (the default collation was {libc} and is {NEWER})" in words
    assert "restart its PostgreSQL" in words
    install_libc(host_of(lab, stack, first), libc)
    await_tags(stack, {first: "same"})


@pytest.mark.exhaustive
def test_a_rolling_upgrade_of_libc(lab: Lab, stack: Stack, libc: str) -> None:
    file = str(stack.file)

    def host(machine: str) -> Host:
        return host_of(lab, stack, machine)

    def upgrade(machine: str, version: str) -> None:
        stack.run("maintenance", file, host(machine).name, "--yes")
        install_libc(host(machine), version)
        stack.run("maintenance", file, host(machine).name, "--reboot", "--yes")

    with editing(stack) as document:
        document["cluster"]["load_balancer"]["read_only"] = {"enabled": True, "fallback": "primary"}
    stack.up()
    _, first, _ = roles(stack)
    with writing(stack.dsn()) as ledger:
        upgrade(first, NEWER)
        await_tags(stack, {first: "different"})
        assert host(first).address not in readers(stack.dsn("--read-only"))
        assert DIFFERS in host(first).run("pgstead-host", code=1).stdout
        stack.up()

        # Neither a switchover nor a failover chooses it.
        assert not stack.json("switchover", "--yes")["needs_reindex"]
        second, *standbys = roles(stack)
        (last,) = set(standbys) - {first}
        await_tags(stack, {second: "same", last: "same"})
        await_readers(stack, host(last))
        host(second).power_off()
        ledger.goes_on(180, rows=10)
        host(second).power_on()
        host(second).wait_until_up()
        stack.run("start", file)
        assert stack.leader() == last

        upgrade(second, NEWER)
        await_tags(stack, {first: "different", second: "different"})
        await_readers(stack, host(last))
        handed = stack.run("maintenance", file, host(last).name, "--yes")
        assert "run `pgstead reindex` once it leads" in " ".join(
            (handed.stdout + handed.stderr).split()
        )
        assert "public.names_pkey); `pgstead reindex" in differing(stack)[stack.leader()]
        marked = "select datcollversion from pg_database where datname = 'archive'"
        wait(lambda: ask(stack, marked) == [(f"{libc}+{NEWER}",)], deadline=60, what="the mark")
        assert "Indexes rebuilt: 1" in stack.run("reindex", file, "--yes").stdout
        assert differing(stack) == {}

        # Now the host that still has the old version differs.
        stack.run("maintenance", file, host(last).name, "--end")
        await_tags(stack, {first: "same", second: "same", last: "different"})
        assert differing(stack).keys() == {last}
        assert stack.json("switchover", "--yes", "--to", last)["needs_reindex"]
        assert stack.leader() == last
        stack.run("reindex", file, "--yes")
        upgrade(first, libc)
        upgrade(second, libc)
    stack.becomes_whole(120)
