"""The agent makes room for a server whose own WAL has filled its disk.

The platform local has no task `repair`, so the tests start the program that hosts get.
"""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import asdict
from pathlib import Path
from typing import Any

import psycopg
import pytest

from pgstead.agent.daemon.member import LocalMember, Tls
from pgstead.clusters.backups.calls import Failed
from pgstead.modules.backups.pgbackrest import PROGRAM, PROGRAM_SETTINGS
from support.backup_server import USER, BackupServer, backup_server, held_archiver
from support.members import eventually
from support.namespaces import holding
from support.repair_agent import SECONDS, repair_agent

pytestmark = [pytest.mark.real, pytest.mark.guards_data, pytest.mark.timeout(900)]


@contextmanager
def small_disk(folder: Path) -> Iterator[Path]:
    """A disk in a namespace of its own, which the server's user reaches through its holder."""
    mount = f"mount -t tmpfs -o size=160m,mode=777 tmpfs {folder}"
    hold = (
        f"setpriv --reuid={USER} --regid={USER} --clear-groups sh -c 'echo there; exec sleep 900'"
    )
    with holding(["unshare", "--mount", "sh", "-c", f"{mount} && exec {hold}"]) as pid:
        yield Path(f"/proc/{pid}/root{folder}")


@pytest.fixture
def full(open_folder: Path) -> Iterator[BackupServer]:
    """A standalone server that has crashed with five rows, a backlog of WAL, and no room."""
    if shutil.which("pgbackrest") is None:
        pytest.skip("pgbackrest is not installed")
    (open_folder / "disk").mkdir()
    # With `always`, each start that fails would archive a part of the backlog.
    created = backup_server(open_folder, parameters={"archive_mode": "on"})
    with small_disk(open_folder / "disk") as disk, created as server:
        server.sql("CREATE TABLE kept (id int)")
        assert server.ask("flush") is True
        server.stop()
        assert server.as_server("mv", str(server.data / "pg_wal"), str(disk)).returncode == 0
        (server.data / "pg_wal").symlink_to(disk / "pg_wal")
        server.start()
        with held_archiver(server):
            for _ in range(4):
                server.sql("INSERT INTO kept VALUES (1)")
                server.sql("SELECT pg_switch_wal()")
            server.sql("CHECKPOINT")
            server.sql("INSERT INTO kept VALUES (1)")
            server.as_server("cp", "/dev/zero", str(disk / "ballast"))
            with pytest.raises(psycopg.OperationalError):
                server.sql("SELECT pg_logical_emit_message(true, '', repeat('x', 70000000))")
        eventually(lambda: not (server.data / "postmaster.pid").exists(), SECONDS)
        assert not starts(server)
        yield server


def starts(server: BackupServer) -> bool:
    """One attempt, as systemd makes one each second."""
    words = ("-D", str(server.data), "-l", str(server.place("/run/log")), "start")
    return server.as_server(str(server.programs / "pg_ctl"), *words).returncode == 0


def standalone_settings(server: BackupServer) -> dict[str, Any]:
    data, sockets, programs = map(str, (server.data, server.place("/run"), server.programs))
    member = LocalMember("main", "main", "", 5432, data, sockets, programs, "postgres", "", Tls(""))
    program = [
        "/usr/bin/python3",
        "-IS",
        *(str(server.place(one)) for one in (PROGRAM, PROGRAM_SETTINGS)),
    ]
    return {"member": asdict(member), "tasks": {"repair": {"machine": "main", "backups": program}}}


def test_wal_that_stops_a_server_is_archived_by_its_agent(full: BackupServer) -> None:
    waiting = {one.stem for one in (full.data / "pg_wal/archive_status").glob("*.ready")}
    restoring = full.data.with_suffix(".restoring")
    restoring.mkdir()
    with repair_agent(full.root / "agent", standalone_settings(full)) as one:
        eventually(lambda: not starts(full) and "`pgstead restore`" in one.log(), SECONDS)
        restoring.rmdir()
        eventually(lambda: starts(full), SECONDS, seen=one.log)
        one.says("main was down since WAL filled its disk: removed WAL that is in the archive")
    assert full.sql("SELECT count(*) FROM kept") == 5
    assert full.ask("flush") is True
    assert len(waiting) >= 4
    assert waiting <= {one.name[:24] for one in full.repository.glob("*/archive/*/*/*/*.zst")}
    assert not (full.notes / "hole").exists()


def test_wal_is_dropped_only_if_the_repository_refuses_twice(full: BackupServer) -> None:
    full.repository.chmod(0)
    with pytest.raises(Failed, match="the repository takes no WAL"):
        full.ask("unfill", how="push", drops=False)
    assert not (full.notes / "hole").exists()
    with repair_agent(full.root / "agent", standalone_settings(full)) as one:
        eventually(lambda: starts(full), SECONDS, seen=one.log)
        one.says("dropped WAL that the repository does not take")
    assert full.sql("SELECT count(*) FROM kept") == 5
    assert (full.notes / "hole").exists()
