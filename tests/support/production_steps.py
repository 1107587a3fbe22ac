"""The steps in the life of the production stack. Every platform runs all of `STEPS`."""

from __future__ import annotations

import json
import re
import time
from datetime import UTC, datetime
from functools import partial
from typing import Any

import psycopg
import pytest
from psycopg.conninfo import conninfo_to_dict, make_conninfo

from pgstead.waiting import wait
from support import lived_in
from support.agent_steps.commands import await_ready
from support.backups import catalog
from support.colleagues import a_colleague_needs_only_the_passphrase
from support.killed_undo import undo_despite_kills
from support.production import (
    LATE,
    MEMBERS,
    Hosts,
    Production,
    contents_at_rest,
    page_commands,
    reconnecting,
)
from support.stack import Stack, roles
from support.staging import staging_copy
from support.strict_clients import unnoticed

LONGEST_OUTAGE = 15.0
"""Seconds without writes in a failover, beyond a `stall` that the stack file sets."""


def the_pages_commands_end_with_fast_failover(production: Production) -> None:
    assert list(production.printed) == ["doctor", "plan", "up", "status"]
    assert "All members are healthy" in production.printed["status"]
    await_ready(production.stack)  # an agent sees a moment later that `up` has ended
    assert production.first_alerts == []
    assert production.stack.plan() == {}
    production.assert_nothing_is_lost()


def status_and_timings_show_the_agents(production: Production) -> None:
    stack = production.stack
    await_ready(stack)
    members = stack.status(code=0)["members"]
    running = {each["machine"]: each["agent"]["running"] for each in members if each["agent"]}
    assert running == dict.fromkeys(MEMBERS, True)
    (timings,) = stack.json("timings")["clusters"]
    faster, slower = (
        next(case["seconds"] for case in timings[key] if case["fault"] == "leader-dead")
        for key in ("with_agents", "worst_cases")
    )
    assert faster < slower


def a_test_alert_comes_from_a_member(production: Production) -> None:
    hook, earlier = production.hook, len(production.hook.posted)
    (arguments,) = page_commands(7)
    output = production.stack.run(*arguments).stdout
    for receipt in ("webhook has accepted a test message", "heartbeat URL has accepted a call"):
        assert re.search(f"the {receipt} from (the machine )?postgres-", output), output
    assert (" on db" in output) == isinstance(production.platform, Hosts)
    assert [message["alert"] for message in hook.posted[earlier:]].count("test") == 1
    assert hook.called


def a_slot_that_is_read_leaves_the_logs_quiet(production: Production) -> None:
    stack, began = production.stack, datetime.now(UTC).isoformat()
    standby, _ = production.await_equal_members()
    position = partial(
        execute, standby, "SELECT max(confirmed_flush_lsn) FROM pg_replication_slots"
    )
    before = position()
    wait(lambda: position() != before, deadline=60, what="the standby to advance its slot")
    assert "slot_advance" not in stack.run("logs", "--since", began).stdout
    earlier = stack.run("logs", "--until", began, "-n", "50").stdout.splitlines()
    moments = [datetime.fromisoformat(line[:23]).astimezone() for line in earlier]
    assert len(moments) == 50
    assert max(moments) <= datetime.fromisoformat(began)


def timeline(production: Production) -> int:
    """The timeline on which the cluster takes writes."""
    with psycopg.connect(production.admin) as session:
        (segment,) = session.execute("SELECT pg_walfile_name(pg_current_wal_lsn())").fetchone()
    return int(segment[:8], 16)


def the_dead_host_is_one_problem_and_its_load_is_known(stack: Stack, member: str) -> None:
    down = [each for each in stack.status(code=1)["findings"] if each["check"] == "down"]
    (of_host,) = (finding for finding in down if finding["host"] == f"db{member[-1]}")
    assert of_host["text"].startswith(f"{member}, etcd-{member[-1]}, load-balancer-{member[-1]}: ")
    load = stack.json("inspect", "load")
    (copied,) = (each for each in load["members"] if each["machine"] == member)
    assert copied["primary_seconds"] > 0


def the_agents_fail_over_and_send_an_alert(production: Production) -> None:
    """The leader loses its power, and nobody runs a command to mend that."""
    stack, hook = production.stack, production.hook
    await_ready(stack)
    leader = stack.leader()
    first_timeline, earlier = timeline(production), len(hook.posted)
    since = datetime.now(UTC).isoformat()
    deposed = f"deposed the leader {leader}"

    def alerts() -> list[str]:
        return [each["alert"] for each in hook.posted[earlier:] if deposed in each["text"]]

    with production.subscriber.paused():  # before PostgreSQL 17, it could be ahead of the standbys
        production.ledger.goes_on()
        began = time.monotonic()
        production.platform.power_off(stack, leader)
    production.assert_nothing_is_lost()
    outage = production.ledger.longest_gap_since(began)
    assert reconnecting(lambda: timeline(production)) > first_timeline
    wait(lambda: bool(alerts()), deadline=120, what="the alert", error=lambda: str(hook.posted))
    history = stack.run("history", "--since", since, "--format", "json")
    (change,) = (entry for entry in json.loads(history.stdout) if entry["kind"] == "leader")
    assert (change["former"], change["cause"]) == (leader, "host-lost")
    assert 0 < change["outage"] <= outage + 1
    assert f"could not ask {leader}" in history.stderr
    assert any(change["text"] in each["text"] for each in hook.posted[earlier:])
    if isinstance(production.platform, Hosts):
        the_dead_host_is_one_problem_and_its_load_is_known(stack, leader)

    production.platform.power_on(stack, leader)
    production.await_equal_members()
    status = stack.status(code=0)
    assert roles(status)[leader] != "leader"
    assert any(deposed in event["text"] for event in status["agent_events"])
    assert alerts() == ["event"]
    assert roles(status)[change["leader"]] == "leader"
    entries = stack.json("history", "--since", since)
    assert [entry for entry in entries if entry["kind"] == "leader"] == [change]
    if isinstance(production.platform, Hosts):
        assert [entry["machine"] for entry in entries if entry["kind"] == "reboot"] == [leader]
    production.assert_nothing_is_lost()
    assert outage < LONGEST_OUTAGE + production.cluster.get("timings", {}).get("stall", 0)


def a_mistake_is_undone_across_a_failover(production: Production) -> None:
    """Two mistakes come before the failover; only the operator's commands follow it."""
    stack = production.stack
    stack.run("backup")
    make_two_mistakes(production)
    the_agents_fail_over_and_send_an_alert(production)
    take_back_two_mistakes(production, killed_at="after repair.write")


def make_two_mistakes(production: Production) -> None:
    for statement in ("UPDATE orders SET price = 0", "DROP TABLE events"):
        with psycopg.connect(production.admin, dbname=lived_in.DATABASE) as session:
            session.execute(statement.encode())
    production.before_mistakes = production.expected
    production.expected = contents_at_rest(production.admin)


def take_back_two_mistakes(production: Production, *, killed_at: str = "") -> None:
    """Each undo is first killed at the points whose names begin so, which changes nothing."""
    stack, ledger = production.stack, production.ledger
    drop, update = stack.json("undo", "--database", lived_in.DATABASE)[:2]
    assert (drop["what"], update["what"]) == (
        "dropped public.events",
        "updated 501 rows of public.orders",
    )
    errors, leader = len(ledger.errors), stack.leader()
    for mistake in (update, drop):
        said = undo_despite_kills(
            stack, mistake["id"], killed_at, production.assert_nothing_is_lost
        )
        assert f"beside the data of {leader}" not in said.stderr
        production.expected = contents_at_rest(production.admin)
    assert "public.events is back, with 500 rows" in said.stdout
    assert production.before_mistakes is not None
    production.expected = production.before_mistakes
    assert len(ledger.errors) == errors
    await_ready(stack)
    production.assert_nothing_is_lost()


def backup_label(standby: str) -> str:
    """Where its data came from."""
    with psycopg.connect(standby) as session:
        return session.execute("SELECT pg_read_file('backup_label.old')").fetchone()[0]


def a_restore_brings_back_all_before_the_moment_and_nothing_after(
    production: Production,
) -> None:
    """A mistake is undone from the bucket, while the application keeps writing."""
    stack, admin, ledger = production.stack, production.admin, production.ledger
    stack.run("backup")
    earlier = production.expected.durable
    dropped = {key: value for key, value in earlier.items() if lived_in.DROPPED in key}
    assert dropped
    moment = lived_in.after_backup(admin, tablespace=LATE)  # the mistake: it drops a database
    production.expected = contents_at_rest(admin)
    production.expected.durable.update(dropped)
    with psycopg.connect(admin, dbname=lived_in.DATABASE) as session:
        session.execute("DELETE FROM late")
    ledger.goes_on(rows=10)

    began = time.monotonic()
    stack.run("restore", "--to", moment.isoformat(), "--yes")

    ledger.goes_on(rows=10)
    ledger.expect_restore(moment, began)
    production.subscriber.copy_again()  # that fails if the restore has left a slot with a gap
    stack.up()
    standbys = production.await_equal_members()
    rewound = ["pg_rewind" in backup_label(standby) for standby in standbys]
    assert rewound == [True, True], "a standby was copied again"
    assert not catalog(stack)["holes"]
    production.assert_nothing_is_lost()


def execute(dsn: str, statement: str) -> list[Any]:
    with psycopg.connect(dsn, autocommit=True) as session:
        cursor = session.execute(statement.encode())
        return cursor.fetchall() if cursor.description else []


def a_role_can_do_only_what_its_grants_say(production: Production) -> None:
    owner, analyst, worker, stranger = (
        production.stack.dsn(f"--role={role}", "--database=app", "--pooled", "--with-password")
        for role in ("app", "analyst", "worker", "stranger")
    )
    virtual_ip = production.cluster["load_balancer"].get("virtual_ip")
    assert (f"@{virtual_ip}:6432/" if virtual_ip else ":6432/") in analyst
    execute(owner, "CREATE TABLE orders (id serial)")
    execute(worker, "INSERT INTO orders DEFAULT VALUES")
    for dsn, statement in (
        (analyst, "INSERT INTO orders VALUES (2)"),
        (analyst, "DELETE FROM orders"),
        (worker, "TRUNCATE orders"),
        (worker, "DROP TABLE orders"),
        (worker, "CREATE TABLE own ()"),
    ):
        with pytest.raises(psycopg.errors.InsufficientPrivilege):
            execute(dsn, statement)
    with pytest.raises(psycopg.Error, match="permission denied for database"):
        execute(stranger, "SELECT 1")
    assert execute(analyst, "TABLE orders") == [(1,)]
    production.assert_nothing_is_lost()


def a_second_operator_with_an_empty_home_switches_over(production: Production) -> None:
    """Somebody else takes over, with the stack file, its variables and the passphrase."""
    first = production.stack
    second = a_colleague_needs_only_the_passphrase(first)
    del second.environment["PGSTEAD_PASSPHRASE"]  # it is needed only once on a computer
    leader = second.leader()
    with unnoticed(first):
        second.run("switchover", "--yes")
        second.becomes_whole(120)
    assert first.leader() != leader
    assert first.json("history") == second.json("history")
    entries = first.json("history", "--all")
    command = next(entry for entry in entries if entry["kind"] == "command")
    change = next(entry for entry in entries if entry["kind"] == "leader")
    assert (command["command"], command["outcome"]) == ("switchover", "done")
    assert (change["former"], change["cause"], change["by"]) == (leader, "planned", command["by"])
    assert "done" in {entry["outcome"] for entry in entries if entry["kind"] == "backup"}
    production.assert_nothing_is_lost()


def a_staging_copy_is_masked_and_refreshed_beside_production(production: Production) -> None:
    """It shares the leader's host."""
    stack, ledger = production.stack, production.ledger
    errors, alerts = len(ledger.errors), len(production.hook.posted)
    host = f"db{stack.leader()[-1]}"
    mask = {lived_in.DATABASE: "UPDATE secrets SET secret = 'first'; DELETE FROM traps.guarded;"}
    wait(lambda: catalog(stack)["taken"], deadline=180, what="a backup", interval=(1, 3))
    with staging_copy(stack, host, mask) as copy:
        admin = make_conninfo(copy.dsn("--admin", "--with-password"), dbname=lived_in.DATABASE)
        assert execute(admin, "SELECT DISTINCT secret FROM secrets") == [("first",)]
        assert execute(admin, "TABLE pg_replication_slots") == []
        assert execute(admin, "SHOW archive_mode") == [("off",)]
        password = conninfo_to_dict(production.admin)["password"]
        with pytest.raises(psycopg.OperationalError, match="password authentication failed"):
            execute(make_conninfo(admin, password=password), "SELECT 1")
        copy.mask_file(lived_in.DATABASE).write_text("UPDATE secrets SET secret = 'second';")
        copy.refresh()
        assert reconnecting(partial(execute, admin, "SELECT DISTINCT secret FROM secrets")) == [
            ("second",)
        ]
    assert (len(ledger.errors), production.hook.posted[alerts:]) == (errors, [])
    production.assert_nothing_is_lost()


HARMLESS = (
    the_pages_commands_end_with_fast_failover,
    status_and_timings_show_the_agents,
    a_test_alert_comes_from_a_member,
    a_slot_that_is_read_leaves_the_logs_quiet,
)
STEPS = (
    *HARMLESS,
    a_mistake_is_undone_across_a_failover,
    a_restore_brings_back_all_before_the_moment_and_nothing_after,
    a_role_can_do_only_what_its_grants_say,
    a_second_operator_with_an_empty_home_switches_over,
)
ON_HOSTS = (*STEPS, a_staging_copy_is_masked_and_refreshed_beside_production)
