"""What a real repository holds, and what the schedule makes of it."""

from __future__ import annotations

import shutil
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from pgstead.clusters.backups import calls, catalog
from pgstead.clusters.backups.timelines import holes
from pgstead.waiting import wait
from support.backup_server import BackupServer, backup_server

pytestmark = [
    pytest.mark.real,
    pytest.mark.skipif(shutil.which("pgbackrest") is None, reason="pgbackrest is not installed"),
]


@pytest.fixture
def server(open_folder: Path) -> Iterator[BackupServer]:
    with backup_server(open_folder, verify=False) as one:
        yield one


def archive(server: BackupServer) -> Path:
    """Commit something, and wait for the file of its segment in the archive."""
    server.sql("SELECT pg_logical_emit_message(true, 'test', '')")
    name = server.sql("SELECT pg_walfile_name(pg_switch_wal())")
    done = server.data / f"pg_wal/archive_status/{name}.done"
    wait(done.exists, deadline=60, what="the segment to be archived")
    return next(server.repository.glob(f"*/archive/*/*/*/{name}-*"))


def test_a_gap_begins_with_the_last_commit_before_it(server: BackupServer) -> None:
    assert catalog.taken_backups(server, "server") == ()
    early = archive(server).name[:24]
    assert (
        server.run(
            ("/bin/sh", str(server.place("/usr/local/lib/pgstead/pgbackrest")), "backup", "full")
        ).code
        == 0
    )
    before = time.time()
    kept = archive(server)
    after = time.time()
    lost, _ = archive(server), archive(server)
    taken = catalog.taken_backups(server, "server")
    assert holes(taken, catalog.archived_timelines(server, "server")) == ()
    lost.unlink()
    for other in (None, {"stanza_of": server.ask("stanza")}):
        (hole,) = holes(taken, catalog.archived_timelines(server, "server", other))
        assert before < hole.begin < after
        assert hole.end is None
    assert server.ask("closed", segment=early)
    with pytest.raises(calls.Failed, match="no backup began after"):
        server.ask("closed", segment=kept.name[:24])
