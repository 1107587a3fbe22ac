"""The manual's recipe for somebody who leaves, on three hosts with backups and a passphrase."""

import shutil
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

import psycopg
import pytest
import yaml
from psycopg.conninfo import conninfo_to_dict, make_conninfo

from pgstead.drills.table import TABLE, Table
from support.backups import backed_up
from support.hosts.fixtures import hosts
from support.hosts.lab import THREE
from support.hosts.stacks import VIRTUAL_IP, own_sockets, platform
from support.hosts.systems import Options
from support.leavers import (
    ask,
    assert_ended,
    follow,
    login,
    own_logins,
    prometheus_copies,
    recipe,
    repeating,
    scrape,
    with_copied_authority,
)
from support.members import eventually
from support.stack import FEW_CHECKS, LONG_STALL, Stack

pytestmark = [pytest.mark.real, pytest.mark.exhaustive, pytest.mark.timeout(3600)]

PASSPHRASE = "PGSTEAD_PASSPHRASE"
FORMER, NEW = "a passphrase that carl knows", "a passphrase that carl never saw"
REPOSITORY = "/mnt/backups"


@pytest.fixture
def stack(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Stack]:
    """On Debian 12, whose PgBouncer cannot disconnect a client. It goes with its hosts."""
    systems = dict.fromkeys(THREE, "bookworm")
    options = Options(shared_directory=True)
    monkeypatch.setenv(PASSPHRASE, FORMER)  # the test reads the stack file too
    with hosts(systems, options, with_packages=systems) as lab, lab.inside():
        lab.hosts["db1"].run("chown", "postgres:", REPOSITORY)
        made = Stack(tmp_path / "ours", "shop", (), own_sockets(lab) | {PASSPHRASE: FORMER}, 1200)
        (made.folder / "home").mkdir(parents=True)
        roles = {"carl": {}, "warehouse": {"replication": True}}
        balancer = {"virtual_ip": VIRTUAL_IP, "pooler": {"mode": "transaction"}, "metrics": {}}
        made.write(
            {
                "postgres": {"tuning": {"memory": "512MB"}, "roles": roles},
                "load_balancer": balancer,
                "timings": {"ttl": 55, **FEW_CHECKS, **LONG_STALL},
            },
            platform=platform(lab, *THREE),
            backup={"repository": {"folder": REPOSITORY}, "verify": False},
            passwords={"recovery": {"value": f"${{env:{PASSPHRASE}}}"}},
        )
        made.up()
        backed_up(made)
        yield made


def with_passphrase(stack: Stack, passphrase: str) -> Stack:
    return replace(stack, environment=stack.environment | {PASSPHRASE: passphrase})


@contextmanager
def receiving_wal(stack: Stack, logins: list[str]) -> Iterator[subprocess.Popen[bytes]]:
    """A receiver with a member's name, on the slot that another standby keeps for that member."""
    admin = [one for one in logins if conninfo_to_dict(one)["user"] == "postgres"]
    standby = next(one for one in admin if ask(one, "select pg_is_in_recovery()"))
    slot = ask(standby, "select slot_name::text from pg_replication_slots where not active")
    host = conninfo_to_dict(standby)["host"]
    found = map(conninfo_to_dict, logins)
    own: Any = next(one for one in found if (one["user"], one["host"]) == ("replicator", host))
    password = own.pop("password")
    dsn = make_conninfo(**own, application_name=slot.replace("_", "-"))
    (stack.folder / "wal").mkdir()
    words = ["pg_receivewal", "--no-loop", f"--slot={slot}", "--directory=wal", f"--dbname={dsn}"]
    environment = {"PATH": "/usr/bin:/bin", "PGPASSWORD": password}
    with subprocess.Popen(words, cwd=stack.folder, env=environment) as receiver:
        try:
            eventually(lambda: ask(standby, "select count(*) from pg_stat_replication"), 60)
            yield receiver
        finally:
            receiver.kill()


def test_the_leaver_is_cut_off_and_backups_go_on(stack: Stack) -> None:  # noqa: PLR0915 - one story
    first, second = recipe()
    carl = replace(stack, folder=stack.folder.with_name("carl"))
    shutil.copytree(stack.folder, carl.folder)
    (job,) = yaml.safe_load(stack.run("metrics", "--scrape").stdout)["scrape_configs"]
    ways: tuple[tuple[str, ...], ...] = ((), ("--pooled",))
    carls, apps = ([login(stack, role, *way) for way in ways] for role in ("carl", "app"))
    own = list(own_logins(stack))
    by_role = {conninfo_to_dict(one)["user"]: one for one in own}
    console = make_conninfo(by_role["pgbouncer"], port=6432, dbname="pgbouncer")
    as_backup = make_conninfo(by_role["postgres"], application_name="pgBackRest [backup]")
    strings = [with_copied_authority(stack, dsn, "first.crt") for dsn in apps]
    copies = [prometheus_copies(job)]
    Table([apps[0]]).make()
    ask(apps[0], "create table notes as select 'from before' as note")
    stack.run("restore-point", "before")
    ask(apps[0], "drop table notes")
    senders = "select array_agg(pid order by pid) from pg_stat_replication"
    standbys = ask(stack.dsn("--admin"), senders)

    with ExitStack() as running:

        def opened(*dsns: str) -> list[psycopg.Connection[Any]]:
            connect = psycopg.connect
            return [running.enter_context(closing(connect(one, autocommit=True))) for one in dsns]

        early, later = opened(*own, *carls, as_backup), opened(*apps)
        (on_console,) = opened(console)
        receiver = running.enter_context(receiving_wal(stack, own))
        application = running.enter_context(
            repeating(lambda: [ask(dsn, f"insert into {TABLE} values (1)") for dsn in strings])
        )
        running.enter_context(repeating(lambda: scrape(*copies[-1])))

        ours = with_passphrase(stack, NEW)
        assert "the passphrase is from before" not in follow(ours, first)
        for session in early:
            assert_ended(session)
        with pytest.raises(psycopg.OperationalError):
            on_console.execute("show version")
        receiver.wait(30)
        for session in later:
            session.execute("select 1")

        logins = [login(ours, "app-2", *way) for way in ways]
        strings[:] = [with_copied_authority(stack, dsn, "second.crt") for dsn in logins]
        copies.append(prometheus_copies(job))
        application.goes_on()
        assert "from before rotation 2, and was replaced" in stack.run("up", "--yes", code=1).stderr

        follow(ours, second)
        # With this login, the pooler has a server again for the role's former clients.
        assert ask(login(ours, "app", "--pooled")) == "app"
        for session in later:
            assert_ended(session)
        assert ours.up()["left_to_do"] == []

    assert ask(ours.dsn("--admin"), senders) == standbys
    for dsn in (*own, *carls, *apps, console):
        with pytest.raises(psycopg.OperationalError, match=r"authentic|not permitted"):
            ask(dsn)
    with pytest.raises(OSError, match="401"):
        scrape(copies[0][0], copies[0][1], copies[1][2])
    assert "the passphrase does not open" in carl.run("plan", code=1).stderr

    shutil.rmtree(ours.folder / ".pgstead")
    assert ours.plan() == {}
    ours.run("backup")
    ours.run("restore", "--table=notes", "--database=app", "--to-point=before", "--yes")
    assert ask(ours.dsn(), "table notes") == "from before"
