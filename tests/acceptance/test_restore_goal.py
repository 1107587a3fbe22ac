"""Where a recovery stops is found in the archive's WAL, on one server without a stack."""

from __future__ import annotations

import re
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from pgstead.agent.backups.wal import ENDS, POINT, WalArchive
from pgstead.agent.common.wal import parse_lsn
from support.backup_server import BackupServer, backup_server
from support.members import eventually

pytestmark = [pytest.mark.real, pytest.mark.guards_data]

MIB = 2**20


@pytest.fixture
def server(open_folder: Path) -> Iterator[BackupServer]:
    parameters = {"max_prepared_transactions": 1, "wal_keep_size": "1GB", "wal_compression": "on"}
    with backup_server(open_folder, parameters=parameters) as one:
        yield one


def now(server: BackupServer) -> float:
    return float(server.sql("SELECT extract(epoch FROM clock_timestamp())"))


def lsn(server: BackupServer) -> int:
    return parse_lsn(server.sql("SELECT pg_current_wal_insert_lsn()::text"))


def archive_all(server: BackupServer) -> None:
    server.sql("SELECT txid_current()")
    name = server.sql("SELECT pg_walfile_name(pg_switch_wal())")
    eventually((server.data / f"pg_wal/archive_status/{name}.done").exists, 60)


def fill_until(server: BackupServer, left: int) -> None:
    """Write WAL until so many bytes of the segment are left."""
    emit = "SELECT pg_logical_emit_message(false, '', repeat('x', {}))"
    while (free := 16 * MIB - lsn(server) % (16 * MIB)) != left:
        size = (free - left) * 99 // 100 - 4000 if free - left > 6000 else free - left - 54
        server.sql(emit.format(size if size > 300 else 20_000))


def test_records_are_read_as_pg_waldump_reads_them_also_across_segments(
    server: BackupServer,
) -> None:
    server.sql("CREATE TABLE t AS SELECT generate_series(1, 20000) AS n")
    server.sql("BEGIN; DELETE FROM t; PREPARE TRANSACTION 'p'")
    server.sql("COMMIT PREPARED 'p'")
    server.sql("BEGIN; DROP TABLE t; ROLLBACK")
    fill_until(server, left=8)
    before = now(server)
    server.sql("SELECT pg_create_restore_point('größe')")
    after = now(server)
    fill_until(server, left=32)
    archive_all(server)

    wal = server.data / "pg_wal"
    names = sorted(one.name for one in wal.glob("0*"))[:3]
    archive = WalArchive(lambda name: (wal / name).read_bytes(), 16 * MIB)
    events = [one for name in names for one in archive.events(name) or ()]
    dumped = server.pg("pg_waldump", "-p", wal, "-r", "Transaction", names[0], names[-1])
    ends = re.findall(r"lsn: (\S+), prev \S+ desc: (?:COMMIT|ABORT|PREPARE)", dumped)
    assert [one.position for one in events if one.kind == ENDS] == list(map(parse_lsn, ends))
    assert parse_lsn(ends[-1]) == 48 * MIB - 32
    (point,) = (one for one in events if one.kind == POINT)
    assert before < point.at / 1e6 < after
    assert server.ask("point", name="größe") == {"time": point.at / 1e6, "position": 32 * MIB - 8}
    assert server.ask("point", name="größ") is None


def stop(server: BackupServer, moment: float, since: int, /, **more: Any) -> Any:
    return server.ask("moment", moment=moment, since=since, timeline=1, left={}, **more)


def test_a_moment_before_and_during_drop_database(server: BackupServer) -> None:
    since = lsn(server)
    idle = now(server)
    server.sql("CREATE DATABASE shop")
    row = server.sql("SELECT ctid::text FROM pg_database WHERE datname = 'shop'")
    before, last_commit = now(server), lsn(server)

    # DROP DATABASE waits for a checkpoint, between marking the database and deleting its files.
    checkpointer = "SELECT pid FROM pg_stat_activity WHERE backend_type = 'checkpointer'"
    pid = str(server.sql(checkpointer))
    server.as_server("kill", "-STOP", pid)
    dropping = threading.Thread(target=server.sql, args=["DROP DATABASE shop"])
    try:
        dropping.start()
        waits = "SELECT count(*) FROM pg_stat_activity WHERE wait_event LIKE 'Checkpoint%'"
        eventually(lambda: server.sql(f"{waits} AND backend_type = 'client backend'") == 1, 30)
        server.sql("CREATE TABLE meanwhile ()")
        during = now(server)
    finally:
        server.as_server("kill", "-CONT", pid)
    dropping.join()
    after = now(server)
    archive_all(server)

    assert stop(server, idle, since)["position"] == since
    found = stop(server, before, since)
    assert (found["reached"], found["dropping"]) == (True, [])
    assert since < found["position"] < last_commit
    assert stop(server, during, since)["dropping"] == [row]
    assert stop(server, after, since)["dropping"] == []
    assert not stop(server, time.time(), since)["reached"]

    # After a total loss, the data that is here is another cluster's, or there is none.
    system = {"stanza_of": server.ask("stanza")}
    with backup_server(server.root.parent, "other") as other:
        assert stop(other, before, since, server=system) == found
        other.stop()
        (other.data / "global/pg_control").unlink()
        assert stop(other, before, since, server=system) == found
