"""The WAL archive of one server: it keeps up, and drops WAL only to save the disk."""

from __future__ import annotations

import fcntl
import os
import shutil
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from pgstead.modules.backups.pgbackrest import CONFIGURATION, HOME
from pgstead.waiting import wait
from support.backup_server import BackupServer, backup_server, held_archiver

pytestmark = [
    pytest.mark.real,
    pytest.mark.guards_data,
    pytest.mark.skipif(shutil.which("pgbackrest") is None, reason="pgbackrest is not installed"),
]


@pytest.fixture
def server(open_folder: Path) -> Iterator[BackupServer]:
    """Four segments may wait while the repository is unavailable."""
    with backup_server(open_folder, queue=64, parameters={"wal_level": "logical"}) as one:
        one.sql("CREATE TABLE kept (id int)")
        assert one.ask("flush") is True
        yield one


def write(server: BackupServer, count: int) -> list[str]:
    """Write so many segments, each with a row; gives their names."""
    names = []
    for _ in range(count):
        server.sql("INSERT INTO kept VALUES (1)")
        names.append(server.sql("SELECT pg_walfile_name(pg_switch_wal())"))
    return names


def archived(server: BackupServer) -> set[str]:
    return {one.name[:24] for one in server.repository.glob("*/archive/*/*/*/*.zst")}


def waiting(server: BackupServer) -> int:
    return len(list((server.data / "pg_wal/archive_status").glob("*.ready")))


def has_batch(server: BackupServer) -> bool:
    return any("archive-push:async" in one for one in server.processes())


def test_a_backlog_beyond_the_queue_is_archived_in_parallel_and_whole(server: BackupServer) -> None:
    with held_archiver(server):
        names = write(server, 12)
    assert server.ask("flush") is True
    assert set(names) <= archived(server)
    assert not (server.notes / "hole").exists()
    (log,) = server.place("/var/lib/pgbackrest/logs").glob("*archive-push-async.log")
    assert "push 12 WAL file(s) to archive" in log.read_text()


def test_a_configuration_that_changes_during_a_backup_stops_no_archiving(
    server: BackupServer,
) -> None:
    with server.place(f"{HOME}/locks/{server.ask('stanza')}-backup.lock").open("w") as lock:
        os.fchmod(lock.fileno(), 0o666)
        fcntl.flock(lock, fcntl.LOCK_EX)  # as pgBackRest does for the whole of a backup
        server.place(CONFIGURATION).touch()
        names = write(server, 1)
        wait(lambda: set(names) <= archived(server), deadline=30, what="the archive")
    assert server.sql("SELECT failed_count FROM pg_stat_archiver") == 0


def test_the_archiver_and_backups_may_prepare_a_new_repository_at_once(
    server: BackupServer,
) -> None:
    (cluster,) = server.repository.iterdir()
    shutil.rmtree(cluster)
    server.place(CONFIGURATION).touch()
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(server.ask, ["ready"] * 4))
    names = write(server, 1)
    assert server.ask("flush") is True
    assert set(names) <= archived(server)


def test_wal_is_dropped_only_once_the_repository_stays_unavailable(server: BackupServer) -> None:
    server.repository.chmod(0)
    names = write(server, 8)
    failures = "SELECT failed_count FROM pg_stat_archiver"
    before = server.sql(failures)
    write(server, 1)
    wait(lambda: server.sql(failures) > before, deadline=90, what="a failure")
    if time.time() - (server.notes / "trying").stat().st_mtime < 30:
        assert waiting(server) == 9
    assert "Permission denied" in (server.notes / "refusal").read_text()

    os.utime(server.notes / "trying", (time.time() - 31,) * 2)
    kept = write(server, 1)
    wait(lambda: waiting(server) <= 4, deadline=90, what="WAL to be dropped")
    assert (server.notes / "hole").exists()

    server.repository.chmod(0o700)
    (server.notes / "unavailable").unlink()  # as a minute later
    assert server.ask("flush") is True
    assert set(kept) <= archived(server)
    assert names[0] not in archived(server)


def test_on_a_tight_disk_only_a_backlog_that_grows_is_dropped(
    open_folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    stat = open_folder / "stat"  # the disk has 1 MiB free
    stat.write_text(
        f'#!/bin/sh\n[ "$1" = -f ] || exec {shutil.which("stat")} "$@"\necho 256 9999 4096\n'
    )
    stat.chmod(0o755)
    monkeypatch.setenv("PATH", f"{open_folder}:{os.environ['PATH']}")
    with backup_server(open_folder) as server:
        server.sql("CREATE TABLE kept (id int)")
        server.ask("flush")
        with held_archiver(server):
            names = write(server, 8)
        wait(lambda: waiting(server) == 0, deadline=90, what="the archive")
        assert set(names) <= archived(server)

        with held_archiver(server):
            names = write(server, 9)
            (server.notes / "tight").write_text(f"{5 * 2**24}\n")  # as when five were waiting
        wait(lambda: waiting(server) == 0, deadline=90, what="the archive")
        assert set(names) - archived(server) == set(names[:2])
        assert (server.notes / "hole").exists()


def test_a_batch_ends_with_its_server(server: BackupServer) -> None:
    """Another member is about to archive the same segments."""
    (info,) = server.repository.glob("*/archive/*/archive.info")
    info.unlink()
    os.mkfifo(info)  # reading it hangs
    info.chmod(0o666)
    with held_archiver(server):
        write(server, 3)
    wait(lambda: has_batch(server), deadline=60, what="a batch")
    server.stop("immediate")
    wait(lambda: not has_batch(server), deadline=20, what="the batch to end")


def test_a_segment_in_which_its_timeline_ended_is_in_no_batch(server: BackupServer) -> None:
    with held_archiver(server):
        *whole, cut = write(server, 4)
        end = f"{int(cut[8:16], 16):X}/{int(cut[16:], 16) * 2**24 + 100:X}"
        history = server.data / "pg_wal/00000002.history"
        history.write_text(f"1\t{end}\tno recovery target specified\n")
        history.chmod(0o644)
    wait(lambda: waiting(server) == 0, deadline=90, what="the archive")
    assert set(whole) <= archived(server)
    assert cut not in archived(server)


def test_room_is_made_of_archived_wal_that_no_slot_needs(server: BackupServer) -> None:
    with held_archiver(server):
        unneeded = write(server, 2)
        server.sql("SELECT pg_create_logical_replication_slot('reader', 'pgoutput')")
        needed = write(server, 2)
        server.sql("CHECKPOINT")
        server.stop("immediate")
    assert server.ask("full") is False
    assert server.ask("unfill", how="push") == "keep"
    there = {one.name for one in (server.data / "pg_wal").iterdir()}
    assert set(unneeded) <= archived(server) - there
    assert set(needed) <= there
    assert server.ask("flush") is False
    server.start()
    assert server.sql("SELECT count(*) FROM kept") == 4
