"""Receivers of WAL that a cluster must not trust or cannot serve."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Iterator
from contextlib import closing, contextmanager
from tempfile import TemporaryDirectory

import psutil
import psycopg
import pytest

from support.members import Members, eventually

FLOOD_THE_LOG = "DO $$ BEGIN FOR line IN 1..3000 LOOP RAISE LOG 'line %', line; END LOOP; END $$"


@contextmanager
def namesake(servers: Members, leader: str, name: str) -> Iterator[None]:
    """pg_receivewal with that `application_name`. It confirms at once, and reconnects."""
    member = servers.postgres[leader]
    (role,) = (role for role in member.access.roles if role.name == "replicator")
    program = servers.one(leader, "SELECT setting FROM pg_config WHERE name = 'BINDIR'")
    login = f"host={member.address} user={role.name} sslmode=require application_name={name}"
    with TemporaryDirectory(prefix="pgstead-") as folder:
        process = subprocess.Popen(
            [f"{program}/pg_receivewal", "--synchronous", "-D", folder, "-d", login],
            env={**os.environ, "PGPASSWORD": role.password, "HOME": folder},
            stderr=subprocess.DEVNULL,
        )
        try:
            yield
        finally:
            process.kill()
            process.wait()


def assert_namesakes_acknowledge_nothing(servers: Members, leader: str, count: int) -> None:
    """While all standbys are frozen, a commit waits, although so many namesakes have it."""
    receivers = [
        psutil.Process(servers.one(name, "SELECT pid FROM pg_stat_wal_receiver"))
        for name in servers.postgres.keys() - {leader}
    ]
    strangers = (
        "SELECT count(*) FROM pg_stat_replication WHERE flush_lsn >= '{}'"
        " AND pid NOT IN (SELECT coalesce(active_pid, 0) FROM pg_replication_slots)"
    )
    standbys = "SELECT count(*) FROM pg_replication_slots WHERE active AND datoid IS NULL"
    counted = "SELECT count(*) FROM pg_stat_replication WHERE sync_priority > 0"
    waits = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND pid = {}"
    with servers.connection(leader) as client, closing(client):
        for receiver in receivers:
            receiver.suspend()
        try:
            eventually(lambda: not servers.one(leader, standbys), 60)
            eventually(lambda: servers.one(leader, strangers.format("0/0")) == count, 60)
            eventually(lambda: not servers.one(leader, counted), 60)
            client.pgconn.send_query(b"CREATE TABLE unconfirmed (); DROP TABLE unconfirmed")
            is_waiting = waits.format(client.info.backend_pid)
            eventually(lambda: servers.one(leader, is_waiting) == 1)
            end = servers.one(leader, "SELECT pg_current_wal_flush_lsn()")
            eventually(lambda: servers.one(leader, strangers.format(end)) == count, 30)
            assert servers.one(leader, is_waiting) == 1
        finally:
            for receiver in receivers:
                receiver.resume()
        eventually(lambda: not servers.one(leader, is_waiting), 60)


def ask_for_missing_slot(dsn: str, slot: str) -> None:
    """Once, as a subscriber does that has lost it. Many other lines follow in the log."""
    with psycopg.connect(dsn, replication="database", autocommit=True) as session:
        with pytest.raises(psycopg.errors.UndefinedObject):
            session.execute(f'START_REPLICATION SLOT "{slot}" LOGICAL 0/0'.encode())
        session.execute(FLOOD_THE_LOG)


def counted_names(servers: Members, leader: str) -> set[str]:
    """Those of the receivers that acknowledge commits."""
    names = "SELECT ARRAY(SELECT application_name FROM pg_stat_replication WHERE sync_priority > 0)"
    return set(servers.one(leader, names) or ())
