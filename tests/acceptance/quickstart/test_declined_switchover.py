"""Patroni accepts a switchover to a standby that is no voter, and then drops the request."""

from __future__ import annotations

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import psutil
import pytest

from pgstead.modules.patroni_server.machine import FOLDER
from support.ledger import writing
from support.members import eventually, members
from support.stack import Stack

pytestmark = [pytest.mark.real, pytest.mark.exhaustive, pytest.mark.timeout(600)]

STARTUP_PROCESS = "SELECT pid FROM pg_stat_activity WHERE backend_type = 'startup'"
WRITE_4_MIB = "SELECT pg_logical_emit_message(true, '', repeat('x', 1 << 22))"


@contextmanager
def standby_without_vote(stack: Stack, leader: str) -> Iterator[str]:
    servers = members(stack)
    standby = next(name for name in servers.postgres if name != leader)
    tags = Path(f"{stack.machine(standby)}{FOLDER}/zz.yml")
    tags.write_text("tags: {nosync: true}")
    tags.chmod(0o644)
    try:
        servers.api(standby).reload()
        eventually(lambda: not servers.api(leader).cluster().member(standby).is_synchronous, 60)
        yield standby
    finally:
        tags.unlink()
        servers.api(standby).reload()


def declines(stack: Stack, leader: str) -> int:
    log = stack.run("logs", str(stack.file), leader, "patroni", "-n", "10000").stdout
    return log.count("does not match with sync_standbys")


def test_a_switchover_waits_for_its_successor_to_become_a_voter(stack: Stack) -> None:
    leader, file = stack.leader(), str(stack.file)
    before = declines(stack, leader)
    with writing(stack.dsn()), ThreadPoolExecutor() as threads:
        with standby_without_vote(stack, leader) as standby:
            switched = threads.submit(stack.run, "switchover", file, "--to", standby, "--yes")
            eventually(lambda: declines(stack, leader) > before, 60)
        switched.result()
    stack.becomes_whole()
    assert stack.leader() == standby


def test_a_switchover_that_stays_declined_stops_no_server(stack: Stack) -> None:
    leader, started = stack.leader(), members(stack).started()
    with standby_without_vote(stack, leader) as standby:
        said = stack.run("switchover", str(stack.file), "--to", standby, "--yes", code=1).stderr
    assert f"does not accept {standby} as the next leader, and {leader} still leads" in said
    stack.becomes_whole()
    assert (stack.leader(), members(stack).started()) == (leader, started)


def test_a_successor_that_falls_behind_between_attempts_is_waited_for(stack: Stack) -> None:
    leader, servers = stack.leader(), members(stack)
    before = declines(stack, leader)
    with standby_without_vote(stack, leader) as standby, ThreadPoolExecutor() as threads:
        words = "switchover", str(stack.file), "--to", standby, "--yes"
        switched = threads.submit(stack.run, *words, code=1)
        eventually(lambda: declines(stack, leader) > before, 60)
        replay = psutil.Process(servers.one(standby, STARTUP_PROCESS))
        replay.suspend()  # Patroni would undo pg_wal_replay_pause()
        try:
            servers.execute(leader, WRITE_4_MIB)
            said = switched.result().stderr
        finally:
            replay.resume()
    assert f"{standby} to replay" in said.partition("error")[2]
    stack.becomes_whole()
    assert stack.leader() == leader
