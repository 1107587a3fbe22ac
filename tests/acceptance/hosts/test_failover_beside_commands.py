"""A colleague repairs the cluster while a command on another computer is stuck."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from unittest.mock import patch

import pytest

from pgstead.agent.daemon.keys import FAILOVER_KEYS
from pgstead.clusters.agents import etcd_of
from pgstead.engine.state.command_lock import ENTRY
from pgstead.engine.state.lock import lock
from pgstead.membership import AGENT
from pgstead.operations.availability.agents import READY
from pgstead.operations.session import Session
from pgstead.waiting import wait
from support.colleagues import colleague, passphrase_of
from support.hosts.lab import Host, Lab
from support.hosts.stacks import editing, host_of, leader_and_host
from support.ledger import writing
from support.members import eventually, members, session_of
from support.stack import Stack, assert_no_crash

pytestmark = [pytest.mark.real, pytest.mark.exhaustive, pytest.mark.timeout(2400)]

STALLED = """#!/bin/sh
while [ "$1" != --version ] && [ -e "$0.real" ]; do sleep 0.2; done
[ -e "$0.real" ] && exec "$0.real" "$@"
exec "$0" "$@"
"""

TENANTS = ("first", "second", "third")

BLOCKED = "SELECT count(*) FROM pg_locks WHERE NOT granted"


@contextmanager
def seen_by(stack: Stack) -> Iterator[Session]:
    with patch.dict(os.environ, stack.environment), session_of(stack) as session:
        yield session


@contextmanager
def running(stack: Stack, *words: str) -> Iterator[subprocess.Popen[str]]:
    with stack.start(words[0], str(stack.file), *words[1:]) as process:
        try:
            yield process
        finally:
            process.kill()


def succeeds(process: subprocess.Popen[str]) -> None:
    _, said = process.communicate(timeout=600)
    assert_no_crash(said)
    assert process.returncode == 0, said


@contextmanager
def stalled_copies(host: Host) -> Iterator[None]:
    program = host.run("sh", "-c", "ls /usr/lib/postgresql/*/bin/pg_basebackup").stdout.split()[-1]
    host.run(
        "sh", "-c", 'mv "$0" "$0.real" && cat > "$0" && chmod 755 "$0"', program, given=STALLED
    )
    try:
        yield
    finally:
        host.run("mv", f"{program}.real", program)


def wait_without_lock(stack: Stack, *commands: str) -> None:
    def have_left_it() -> bool:
        with seen_by(stack) as session:
            entries = session.state.journal().get(ENTRY, {}).values()
            return session.is_unlocked and {one["command"] for one in entries} == set(commands)

    wait(have_left_it, deadline=300, what="the lock to be given up", interval=(3, 3))


def comes_back(host: Host, stack: Stack, other: Stack) -> None:
    host.power_on()
    host.wait_until_up()
    other.becomes_whole(300)
    for one in (stack, other):
        assert one.plan() == {}
    with seen_by(stack) as session:
        assert session.is_idle


def test_a_failover_and_a_start_run_beside_a_stalled_copy(lab: Lab, stack: Stack) -> None:
    other = colleague(stack, "colleague", passphrase=passphrase_of(stack))
    leader, host = leader_and_host(lab, stack)
    copied, successor = (name for name in stack.roles() if name != leader)
    with writing(stack.dsn()) as ledger, ExitStack() as commands:
        with stalled_copies(host_of(lab, stack, copied)):
            rebuild = commands.enter_context(running(stack, "rebuild", copied, "--yes"))
            wait_without_lock(other, "rebuild")
            assert "not ready" in other.status()["fast_failover"][0]
            assert "`rebuild` (pid" in other.run("switchover", "--yes", code=1).stderr
            with running(other, "start", copied):  # it waits for the copy too, and is killed
                wait_without_lock(stack, "rebuild", "start")

            host.power_off()
            assert other.json("failover", "--yes", "--accept-loss")["to"] == successor
            assert rebuild.poll() is None
        succeeds(rebuild)
        ledger.goes_on()
    comes_back(host, stack, other)
    with seen_by(other) as session:
        last = session.state.history(1)[0]
        assert (last.command, last.outcome) == ("rebuild", "done")
        assert ENTRY not in session.state.journal()


def test_an_up_that_has_the_lock_goes_on_after_a_failover(lab: Lab, stack: Stack) -> None:
    with editing(stack) as document:
        document["cluster"]["postgres"]["databases"] |= {name: {} for name in TENANTS}
    other = colleague(stack, "colleague", passphrase=passphrase_of(stack))
    (leader, host), servers = leader_and_host(lab, stack), members(stack)
    with seen_by(stack) as session, ExitStack() as meanwhile:
        meanwhile.enter_context(session.holds.agents("test"))  # they are faster than a person
        blocker = meanwhile.enter_context(servers.connection(leader))
        meanwhile.callback(blocker.close)
        blocker.execute("BEGIN")
        for template in ("template0", "template1"):  # which locks them against a copy
            blocker.execute(f"COMMENT ON DATABASE {template} IS ''".encode())
        up = meanwhile.enter_context(running(stack, "up", "--yes"))
        eventually(lambda: bool(servers.one(leader, BLOCKED)), 300)
        host.power_off()
        successor = other.json("failover", "--yes")["to"]
        assert up.poll() is None
        succeeds(up)
    for name in TENANTS:
        assert servers.one(successor, f"SELECT true FROM pg_database WHERE datname = '{name}'")
    comes_back(host, stack, other)


def test_a_lock_hides_no_stopped_agent_and_a_hold_only_its_own(lab: Lab, stack: Stack) -> None:
    standby, other = (name for name, role in stack.roles().items() if role != "leader")
    host, unit = host_of(lab, stack, standby), f"pgstead_{stack.name}_{standby}_{AGENT}"
    with seen_by(stack) as session, lock(session.state, "up"):
        (scope,) = session.groups.patroni.values()
        # After three failovers of earlier tests, the agents would rest for 10 minutes.
        etcd_of(session.groups, scope).delete_prefix(scope.prefix + FAILOVER_KEYS)
        with session.holds.during("up", (other,)):
            eventually(lambda: stack.status()["fast_failover"] == [READY], 120, seen=stack.status)
            host.run("systemctl", "stop", unit)
            eventually(lambda: "its agent does not run" in str(stack.status()["problems"]), 120)
        with session.holds.during("up", (standby,)):
            seen = stack.status()
            assert not seen["problems"]
            assert "not ready" in seen["fast_failover"][0]
    host.run("systemctl", "start", unit)
    stack.becomes_whole()
