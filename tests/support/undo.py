"""A bare server with a backup, and copies of its earlier data as an undo opens them."""

from __future__ import annotations

import re
import socket
import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import psycopg
import pytest

from pgstead.agent.common.wal import format_lsn
from pgstead.clusters.backups.catalog import archived_timelines, taken_backups
from pgstead.clusters.imports.sides import Database, Side
from pgstead.clusters.undo import completion, tables
from pgstead.clusters.undo.old_copy import COPY, LEADER, UNSEEN, OldCopy, OnMachine
from pgstead.clusters.undo.repair import TableRepair
from pgstead.clusters.undo.reversal import Reversal, reversal
from pgstead.clusters.undo.tables import TablesPlan
from pgstead.operations.backups.commits import Commit, OwnArchive
from pgstead.operations.backups.preview import opened
from support import debian
from support.backup_server import BackupServer, backup_server
from support.memory import folder_in_memory

ADDRESS = "127.0.0.67"

NEWEST = Path(sys.prefix) / "postgresql-18/bin"


@contextmanager
def undo_server(
    *, newest: bool = False, parameters: Mapping[str, object] | None = None, **own: Any
) -> Iterator[BackupServer]:
    """With Debian's PostgreSQL, or the `newest`; it has a backup of its empty data."""
    if newest and not NEWEST.exists():
        pytest.skip("PostgreSQL 18 is not installed")
    with folder_in_memory() as folder:
        if newest:
            own |= {"programs": NEWEST, "backrest": debian.pgbackrest("sid", folder / "sid")}
        with backup_server(folder, parameters=parameters, **own) as server:
            key, certificate = (server.folder("/etc/tls") / f"server.{e}" for e in ("key", "crt"))
            words = (
                f"req -x509 -newkey ed25519 -nodes -subj /CN=copy -keyout {key} -out {certificate}"
            )
            assert server.as_server("openssl", *words.split()).returncode == 0
            server.ask("ready")
            back_up(server)
            yield server


def back_up(server: BackupServer) -> None:
    """Take a full backup, so that later copies have little WAL to replay."""
    server.ask("backup", kind="full")


def position(server: BackupServer) -> int:
    """A WAL position after all that has happened so far, and before all that follows."""
    return int(server.sql("SELECT pg_create_restore_point('then') - '0/0'")) - 8


@contextmanager
def old_copy(server: BackupServer, before: int, **request: Any) -> Iterator[OldCopy]:
    """The data before the first record at or after that position; `request` is the preview's."""
    server.sql("SELECT pg_create_restore_point('now')")
    server.ask("flush")
    usable = [backup for backup in server.ask("info")["taken"] if backup["position"] <= before]
    with socket.socket() as free:
        free.bind((ADDRESS, 0))
        port = free.getsockname()[1]
    target = {"recovery_target_lsn": format_lsn(before), "recovery_target_inclusive": "off"}
    request |= {"labels": [usable[-1]["label"]], "timeline": "latest", "target": target}
    with opened(server, "server", {**request, "address": ADDRESS, "port": port}, {}, print) as said:
        here = said["here"]
        leader = {"host": str(server.place("/run")), "user": "postgres"}
        copy = {"host": here["folder"], "port": str(port), "user": "postgres", "options": UNSEEN}
        yield OldCopy(
            Side(COPY, copy, "postgres"),
            Side(LEADER, {**leader, "options": UNSEEN}, "postgres"),
            OnMachine(here["programs"], here["folder"], port, "postgres", leader),
            server,
            "server",
        )


def run(
    server: BackupServer, *statements: str, database: str = "postgres", user: str = "postgres"
) -> int:
    """Run one transaction, and give its id."""
    with psycopg.connect(server.uri(database), user=user, autocommit=True) as session:
        session.execute("BEGIN")
        (xid,) = session.execute("SELECT txid_current()").fetchall()[0]
        for statement in (*statements, "COMMIT"):
            session.execute(statement.encode())
        return int(xid)


def archive_of(server: BackupServer) -> OwnArchive:
    server.ask("flush")
    session: Any = server
    taken, timelines = taken_backups(session, "server"), archived_timelines(session, "server")
    return OwnArchive(session, "server", {}, taken, timelines)


@contextmanager
def copy_holding(server: BackupServer, xid: int) -> Iterator[tuple[OldCopy, Commit]]:
    """A copy of the transaction's database, in which it is prepared."""
    commit = archive_of(server).find_commit(xid)
    with old_copy(server, commit.position, only=[commit.database], held=commit.held) as copy:
        yield copy, commit


@contextmanager
def reversal_of(server: BackupServer, xid: int) -> Iterator[Reversal]:
    with (
        copy_holding(server, xid) as (copy, commit),
        reversal(copy, commit.database, commit.xid, commit.files, commit.removed) as found,
    ):
        yield found


def undo(
    server: BackupServer, xid: int, *, overwrite: bool = False
) -> tuple[dict[str, TableRepair], int]:
    """What was done by table, which must be what was planned; and the id of the undo."""
    with reversal_of(server, xid) as found:
        planned = found.plan(overwrite=overwrite)
        done, own = found.apply(overwrite=overwrite)
    assert [replace(one, samples=()) for one in done] == [replace(p, samples=()) for p in planned]
    return {repair.table: repair for repair in done}, own


@dataclass
class Sessions:
    copy: OldCopy
    old: Database
    live: Database

    def plan(self, name: str, **how: Any) -> TablesPlan:
        table = tables.find_table(self.old, name)
        return tables.plan_tables(self.copy, self.old, self.live, [table], **how)

    def apply(self, plan: TablesPlan, **how: Any) -> TablesPlan:
        with self.live.transaction():
            late = tables.bring_back_tables(self.copy, self.old, self.live, plan, **how)
        assert completion.complete(self.live, late) == []
        return plan


@contextmanager
def sessions(copy: OldCopy, database: str) -> Iterator[Sessions]:
    with copy.database(database) as old, copy.leader.database(database) as live:
        yield Sessions(copy, old, live)


def schema(server: BackupServer, database: str) -> list[str]:
    dump = server.pg("pg_dump", "-s", "-d", server.uri(database))
    return sorted(re.sub(r"(?m)^\\(un)?restrict .*", "", dump).split("\n\n"))
