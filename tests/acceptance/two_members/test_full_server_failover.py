"""pgstead's own work goes on while applications hold every connection that they can get."""

from __future__ import annotations

import os
import signal
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from threading import Event

import psycopg
import pytest

from support.members import eventually, members, power_off, session_of
from support.stack import Stack

pytestmark = [pytest.mark.real, pytest.mark.exhaustive, pytest.mark.timeout(600)]


@contextmanager
def kept_full(uri: str, address: str) -> Iterator[list[str]]:
    """An application takes each connection of that server that gets free. Gives its refusals."""
    refusals: list[str] = []
    done = Event()

    def take() -> None:
        with ExitStack() as sessions:
            while not done.is_set():
                try:
                    login = psycopg.connect(uri, host=address, port=5432, connect_timeout=10)
                    sessions.callback(login.close)
                except psycopg.OperationalError as error:
                    refusals.append(str(error))
                    done.wait(0.2)

    with ThreadPoolExecutor(1) as pool:
        taking = pool.submit(take)
        try:
            yield refusals
        finally:
            done.set()
            taking.result()


def test_a_former_leader_is_rewound_and_gets_its_slot(stack: Stack) -> None:
    servers, former = members(stack), stack.leader()
    (successor,) = servers.postgres.keys() - {former}
    servers.execute(former, "alter role app connection limit 1000")
    limit = "select rolconnlimit from pg_roles where rolname = 'app'"
    eventually(lambda: servers.one(successor, limit) == 1000)
    sender = int(str(servers.one(former, "select pid from pg_stat_replication")))

    def log() -> str:
        return stack.run("logs", former, "patroni", "-n", "1000").stdout

    def has_slot() -> bool:
        with suppress(psycopg.OperationalError):
            return bool(servers.one(former, "select count(plugin) from pg_replication_slots"))
        return False

    with kept_full(stack.dsn(), servers.postgres[successor].address) as refusals:
        eventually(lambda: any("slots are reserved" in one for one in refusals), 120)
        with servers.connection(former) as session:
            os.kill(sender, signal.SIGSTOP)
            session.execute("set synchronous_commit = local")
            session.execute("create table never_sent ()")
            power_off(stack, former)
        with suppress(ProcessLookupError):
            os.kill(sender, signal.SIGKILL)
        eventually(lambda: not servers.one(successor, "select pg_is_in_recovery()"), 120)
        with session_of(stack) as opened:
            opened.platform.start(former)
        streams = "select count(*) from pg_stat_replication where state = 'streaming'"
        eventually(lambda: bool(servers.one(successor, streams)), 180, seen=log)
        eventually(has_slot, 120, seen=log)
        before = len(refusals)
        eventually(lambda: len(refusals) > before)
        assert "slots are reserved" in refusals[-1]
    stack.becomes_whole()
    assert servers.one(former, "select to_regclass('never_sent')") is None
    assert "pg_rewind exit code=0" in log()
