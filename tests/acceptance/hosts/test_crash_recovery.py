"""A member loses power, and its crash recovery takes a while."""

from __future__ import annotations

import re

import pytest

from support.hosts.lab import Lab
from support.hosts.stacks import hosts_of, leader_and_host
from support.ledger import writing
from support.members import eventually
from support.stack import Stack

pytestmark = [pytest.mark.real, pytest.mark.exhaustive, pytest.mark.timeout(2400)]

READ_FIRST = "/var/lib/pgstead/*/postgres-*/var/lib/postgresql/data/pg_logical"
"""Recovery reads `replorigin_checkpoint` there before it replays. As a pipe, that holds it up."""

HOLD = "mv replorigin_checkpoint saved && mkfifo -m 666 replorigin_checkpoint && sync"
RELEASE = "(mv saved replorigin_checkpoint && cat replorigin_checkpoint) > replorigin_checkpoint"

DIVERGE = """kill -STOP $(pgstead-host psql -Atc 'SELECT pid FROM pg_stat_replication') &&
pgstead-host psql -c 'SET synchronous_commit = local' -c 'CREATE TABLE unconfirmed ()'"""
"""WAL that no standby gets, so that a rewind follows."""


def test_crash_recovery_is_shown_and_left_alone(lab: Lab, stack: Stack) -> None:
    leader, host = leader_and_host(lab, stack)
    other = next(other for other in hosts_of(lab, stack) if other != host)

    def state() -> str:
        members = stack.status()["members"]
        return str(next(member["state"] for member in members if member["machine"] == leader))

    with writing(stack.dsn()) as ledger:
        host.run("sh", "-c", f"cd {READ_FIRST} && {HOLD}")
        host.run("sh", "-c", DIVERGE)
        host.power_off()
        ledger.goes_on(180, rows=10)
        host.power_on()
        host.wait_until_up()
        eventually(lambda: state() == "crash recovery", 180)
        problems = "\n".join(stack.status()["problems"])
        assert f"{leader}: crash recovery (replaying WAL" in problems
        words = f"{leader}: crash recovery (replaying WAL"
        assert words in host.run("pgstead-host", code=1).stdout
        eventually(lambda: words in other.run("pgstead-host", code=1).stdout, 120)
        assert "crash recovery" in stack.run("rebuild", leader, "--yes", code=1).stderr
        setting = "postgres -D .. -C recovery_init_sync_method"
        as_postgres = (
            f"cd {READ_FIRST} && runuser -u postgres -- /usr/lib/postgresql/*/bin/{setting}"
        )
        assert host.run("sh", "-c", as_postgres).stdout == "syncfs\n"
        host.run("sh", "-c", f"cd {READ_FIRST} && {RELEASE}")
        stack.becomes_whole(300)
    log = host.run("journalctl", "--boot", "--unit=pgstead_*_patroni.service").stdout
    assert "pg_rewind exit code=0" in log


def test_a_crashed_standby_shows_the_wal_that_is_left(lab: Lab, stack: Stack) -> None:
    _, leaders = leader_and_host(lab, stack)
    host = next(other for other in hosts_of(lab, stack) if other != leaders)
    for _ in range(3):
        segment = "SELECT pg_logical_emit_message(true, '', ''), pg_switch_wal()"
        leaders.run("pgstead-host", "psql", "-c", segment)
    stack.becomes_whole(60)
    host.run("sh", "-c", f"cd {READ_FIRST} && {HOLD}")
    host.power_off()
    host.power_on()
    host.wait_until_up()
    progress = re.compile(r"starting \(replaying WAL, [0-9.]+ [MG]i?B left\)")
    eventually(lambda: any(map(progress.search, stack.status()["problems"])), 180)
    host.run("sh", "-c", f"cd {READ_FIRST} && {RELEASE}")
    stack.becomes_whole(300)
