"""Whether a server's WAL holds a commit that the leader lacks: no commit is overlooked."""

from collections.abc import Iterator
from pathlib import Path

import psycopg
import pytest

from pgstead.agent.rebuild.conditions import LEADER_WAL_QUERY, LeaderWal
from pgstead.clusters.patroni.rebuild_steps import Data
from support.backup_server import BackupServer, backup_server

pytestmark = [pytest.mark.real, pytest.mark.guards_data]

LEFT_IN_FILE = "SELECT 16777216 - (pg_current_wal_insert_lsn() - '0/0')::int8 % 16777216"


@pytest.fixture
def server(open_folder: Path) -> Iterator[BackupServer]:
    quiet = {"archive_mode": "off", "autovacuum": "off"}
    with backup_server(open_folder, parameters=quiet) as one:
        yield one


def wal_now(server: BackupServer) -> LeaderWal:
    """The WAL of a leader that has all that the server has written until now."""
    with psycopg.connect(server.uri()) as session:
        return LeaderWal.of(session.execute(LEADER_WAL_QUERY).fetchall()[0])


def data_of(server: BackupServer, programs: Path | None = None) -> Data:
    return Data(server, str(server.data), str(programs or server.programs))


def test_a_commit_that_lies_in_two_files_is_found(server: BackupServer) -> None:
    before = wal_now(server)
    with psycopg.connect(server.uri()) as session:
        for number in range(50):  # these make the commit's record some pages long
            session.execute(f"CREATE TABLE t{number} (id int)".encode())
        while (left := session.execute(LEFT_IN_FILE).fetchall()[0][0]) > 2000:
            session.execute(
                "SELECT pg_logical_emit_message(true, '', repeat('x', %s))", [left // 2]
            )
    after = wal_now(server)
    assert after.end // after.segment == before.end // before.segment + 1
    server.stop("immediate")
    assert data_of(server).ahead(before) is True
    assert data_of(server).ahead(after) is False


def test_a_reader_that_is_killed_proves_nothing(server: BackupServer, open_folder: Path) -> None:
    before = wal_now(server)
    server.sql("CREATE TABLE only_here (id int)")
    server.stop("immediate")
    killed = open_folder / "pg_waldump"
    killed.write_text(
        f'#!/bin/sh\n[ "$1" = -n1 ] || kill -KILL $$\nexec {server.programs}/pg_waldump "$@"\n'
    )
    killed.chmod(0o755)
    assert data_of(server, open_folder).ahead(before) is None
    assert data_of(server).ahead(before) is True
