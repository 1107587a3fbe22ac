"""The manual's recipe for somebody who leaves, with everybody who stays at work."""

from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

import psycopg
import pytest
import yaml
from psycopg.conninfo import make_conninfo

from pgstead.drills.table import TABLE, Table
from support import debian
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
    subscribe_with,
    with_copied_authority,
)
from support.members import eventually, members
from support.stack import SMALL, Stack, stack_in
from support.subscriber import subscribing

pytestmark = [pytest.mark.real, pytest.mark.exhaustive, pytest.mark.timeout(1200)]


@pytest.fixture
def stack(own_folder: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Stack]:
    postgres = {
        "members": 2,
        "roles": {
            "carl": {"member_of": ["app"]},
            "warehouse": {"replication": True, "member_of": ["pg_read_all_data"]},
            "writer": {"member_of": ["app"]},
        },
        "slots": {"warehouse": {"database": "app"}},
        "access": [
            {"roles": ["app", "carl", "warehouse"]},
            {"roles": ["writer"], "by": "certificate"},
        ],
    }
    balancer = {"members": 1, "metrics": {}, "pooler": {"mode": "transaction"}}
    environment = {"PGSTEAD_PASSPHRASE": "a passphrase that carl never saw"}
    monkeypatch.setenv(*next(iter(environment.items())))  # the test reads the stack file too
    with stack_in(own_folder, "t-leaver", environment=environment) as made:
        own_folder.chmod(0o755)
        binaries = {"pgbouncer": str(debian.pgbouncer("trixie", own_folder / "pgbouncer"))}
        made.write(
            {**SMALL, "postgres": postgres, "load_balancer": balancer},
            platform={"kind": "local", "binaries": binaries},
        )
        made.up()
        yield made


def by_certificate(stack: Stack, folder: str) -> str:
    """It trusts the current authorities, so that only the server can refuse."""
    issued = stack.json("certificate", "--role=writer", f"--output={folder}")
    ca = stack.folder / ".pgstead" / stack.name / "ca.crt"
    return make_conninfo(issued["uri"], dbname="app", sslrootcert=str(ca))


def test_the_leaver_is_cut_off_and_nobody_else(stack: Stack) -> None:  # noqa: C901, PLR0915 - one story
    first, second = recipe()
    (job,) = yaml.safe_load(stack.run("metrics", "--scrape").stdout)["scrape_configs"]
    ways: tuple[tuple[str, ...], ...] = ((), ("--pooled",), ("--read-only",))
    admin = stack.dsn("--admin", "--database=app", "--with-password")
    own, certificate = list(own_logins(stack)), by_certificate(stack, "carl")
    carls, apps = ([login(stack, role, *way) for way in ways] for role in ("carl", "app"))
    apps.append(login(stack, "warehouse"))
    strings = [with_copied_authority(stack, dsn, "first.crt") for dsn in apps[:3]]
    copies = [prometheus_copies(job)]
    leader, started = stack.leader(), members(stack).started()
    senders = "select pid from pg_stat_replication where application_name like 'postgres-%'"
    sender = ask(admin, senders)

    with ExitStack() as running:

        def opened(*dsns: str) -> list[psycopg.Connection[Any]]:
            connect = psycopg.connect
            return [running.enter_context(closing(connect(one, autocommit=True))) for one in dsns]

        early, later, last = opened(*own, *carls), opened(*apps), opened(certificate)

        def work() -> None:
            direct, pooled, reading = strings
            for dsn in (direct, pooled):
                ask(dsn, f"insert into {TABLE} values (1)")
            ask(reading)

        def subscriber_goes_on() -> None:
            count = ask(strings[0], f"select count(*) from {TABLE}")
            eventually(lambda: len(subscriber.rows()) > count, 120)

        Table([apps[0]]).make()
        subscriber = running.enter_context(subscribing(admin))
        application = running.enter_context(repeating(work))
        running.enter_context(repeating(lambda: scrape(*copies[-1])))
        subscriber_goes_on()
        subscribe_with(subscriber, apps[3])

        said = follow(stack, first)
        for what in ("session of role carl", "connection of role carl", "of role postgres"):
            assert what in said
        for who in ("Prometheus needs a new", "role app still has", "role warehouse still has"):
            assert who in said
        for session in early:
            assert_ended(session)
        for session in (*later, *last):
            session.execute("select 1")
        subscriber_goes_on()

        logins = [login(stack, "app-2", *way) for way in ways]
        strings[:] = [with_copied_authority(stack, dsn, "second.crt") for dsn in logins]
        assert [*map(ask, strings)] == ["app"] * 3
        subscribe_with(subscriber, login(stack, "warehouse-2"))
        copies.append(prometheus_copies(job))
        application.goes_on()
        (idle,) = opened(strings[1])
        idle.execute("select 1")

        assert "of role app " in follow(stack, second)
        for session in later:
            assert_ended(session)

        (staying,) = opened(by_certificate(stack, "writer"))
        follow(stack, {"postgres": {"roles": {"writer": {"generation": 2}}}})
        assert_ended(last[0])
        for session in (staying, idle):
            session.execute("select 1")
        subscriber_goes_on()
        log = (subscriber.server.folder / "log").read_text()
        assert "could not connect" not in log
        assert "terminating connection due to administrator" not in log

    for dsn in (*own, *carls, *apps, certificate):
        with pytest.raises(psycopg.OperationalError, match=r"authentic|not permitted|unknown ca"):
            ask(dsn)
    with pytest.raises(OSError, match="401"):
        scrape(copies[0][0], copies[0][1], copies[1][2])
    assert ask(stack.dsn("--admin"), senders) == sender
    assert (stack.leader(), members(stack).started()) == (leader, started)
    done = stack.run("plan", "--detailed-exitcode")
    assert "rotation" not in done.stderr
