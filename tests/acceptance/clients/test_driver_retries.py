"""The retry in docs/connecting.md reports no write that a failover then loses."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from typing import Any

import asyncpg
import psycopg
import pytest

from pgstead.platforms.faults import Breakage, Cut
from pgstead.waiting import wait
from support.applications import (
    OLD_MODULES,
    PATIENCE,
    Application,
    application,
    applications,
    code_below,
)
from support.members import eventually, members, session_of
from support.stack import Stack
from support.stack_edits import require

pytestmark = [pytest.mark.real, pytest.mark.guards_data, pytest.mark.timeout(600)]

Connection = psycopg.Connection[Any]

WAITING = "FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND usename = 'app'"
UNCONFIRMED = "no standby has confirmed the commit"


@pytest.fixture
def clients(stack: Stack) -> Iterator[dict[str, Application]]:
    """Each driver with and without the pooler, by a name that is also its request's key."""
    require(stack, load_balancer={"pooler": {"mode": None}})
    running = {}
    with ExitStack() as opened:
        for way, options in (("direct", ()), ("pooled", ("--pooled",))):
            for client in opened.enter_context(applications(stack, *options)):
                running[f"{client.driver}-{way}"] = client
            url = stack.dsn("--for", "node", "--with-password", *options)
            variables = {"DATABASE_URL": url, "NODE_PATH": str(OLD_MODULES)}
            older = application("node", variables, stack.folder)
            running[f"older-node-{way}"] = opened.enter_context(older)
        for client in running.values():
            client.insists("SELECT 1")
        yield running


@contextmanager
def partition_and_failover(stack: Stack) -> Iterator[Connection]:
    """Gives a session on a leader that only clients reach. Afterwards, the standby leads.

    Patroni is paused meanwhile, so that the leader stays for as long as the block takes.
    """
    cluster, leader = members(stack), stack.leader()
    (standby,) = cluster.postgres.keys() - {leader}
    (etcd,) = cluster.groups.etcd.values()
    peers = {name: member.address for name, member in etcd.members.items()}
    peers[standby] = cluster.postgres[standby].address
    with session_of(stack) as session, cluster.connection(leader) as connection:
        platform, breaking = session.platform, session.platform.breaking()
        if reason := breaking.cannot(Breakage.CUT, leader):
            pytest.skip(reason)
        cluster.api(leader).patch_config({"pause": True})
        eventually(lambda: all(cluster.api(name).status().paused for name in cluster.postgres), 60)
        # `archive_timeout` starts again, so no WAL reaches the standby through the archive.
        connection.execute("SELECT pg_switch_wal()")
        try:
            breaking.cut(Cut(leader, cluster.postgres[leader].address, peers))
            yield connection
            platform.power_off(leader, platform.power(leader).boot)
            cluster.api(standby).patch_config({"pause": None})
            eventually(lambda: cluster.one(standby, "SELECT pg_is_in_recovery()") is False, 120)
        finally:
            breaking.mend(leader)
    stack.run("start", str(stack.file), leader)
    stack.becomes_whole(120)


def insert(name: str) -> str:
    return f"INSERT INTO payments VALUES ('{name}')"


def cancel_commits(
    leader: Connection, clients: dict[str, Application], lines: dict[str, str]
) -> set[str]:
    """Each client sends its line until its commit was cancelled. Gives those that saw success."""

    def succeeds(name: str) -> bool:
        answers = []

        def has_committed() -> bool:
            answers.append(clients[name].ask(lines[name]))
            return answers[-1].startswith("ok ") or UNCONFIRMED in answers[-1]

        wait(has_committed, deadline=PATIENCE, what=name, error=lambda: answers[-1])
        return answers[-1].startswith("ok ")

    with ThreadPoolExecutor(len(clients)) as threads:
        attempts = {name: threads.submit(succeeds, name) for name in clients}

        def all_have_ended() -> bool:
            leader.execute(f"SELECT pg_cancel_backend(pid) {WAITING}")
            return all(attempt.done() for attempt in attempts.values())

        eventually(all_have_ended, 2 * PATIENCE)
    return {name for name, attempt in attempts.items() if attempt.result()}


async def retry_without_writing(stack: Stack, leader: Connection) -> str:
    """What asyncpg says to `ON CONFLICT DO NOTHING` after it has given up the first attempt."""
    statement = "INSERT INTO requests VALUES ('do-nothing') ON CONFLICT DO NOTHING"
    connection = await asyncpg.connect(stack.dsn("--for", "asyncpg", "--with-password"))
    try:
        first = asyncio.create_task(connection.execute(statement))
        await asyncio.to_thread(
            eventually, lambda: bool(leader.execute(f"SELECT {WAITING}").rowcount), 60
        )
        pid = str(connection.get_server_pid())
        refusal = stack.run(
            "inspect", "activity", str(stack.file), "--cancel", pid, "--yes", code=1
        )
        assert f"--terminate {pid}" in refusal.stderr
        assert not first.done()
        first.cancel()  # as its `timeout` does
        with pytest.raises(asyncio.CancelledError):
            await first
        return await connection.execute(statement, timeout=PATIENCE)
    finally:
        await connection.close()


def test_no_reported_write_is_lost_in_a_partition(
    stack: Stack, clients: dict[str, Application]
) -> None:
    with psycopg.connect(stack.dsn()) as owner:
        owner.execute(f"{code_below('A safe retry')} CREATE TABLE payments (name text)".encode())
    # That table has no unique key, so work that is done twice shows.
    retries = {name: f"once {name} {insert(name)}" for name in clients}
    plain = {name: f"{insert(f'plain-{name}')} RETURNING name" for name in clients}

    with partition_and_failover(stack) as leader:
        assert asyncio.run(retry_without_writing(stack, leader)) == "INSERT 0 0"
        assert cancel_commits(leader, clients, plain) == set(clients)
        # The second attempt finds the rows of the first.
        reported = cancel_commits(leader, clients, retries)
        reported |= cancel_commits(leader, clients, retries)

    with psycopg.connect(stack.dsn(), autocommit=True) as owner:
        # Both unsafe ways have reported rows that are gone, so the documented one may report none.
        assert owner.execute("TABLE payments UNION SELECT key FROM requests").fetchall() == []
        assert not reported
        for name, client in clients.items():
            client.insists(retries[name])
            client.insists(retries[name])  # as if the answer had been lost
        assert sorted(name for (name,) in owner.execute("TABLE payments")) == sorted(clients)
        owner.execute("DROP TABLE payments, requests; DROP FUNCTION is_new_request")
