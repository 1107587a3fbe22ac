"""Skipped, stray and doubly used timelines in the archive, on one server without a stack."""

from __future__ import annotations

import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from pgstead.agent.patroni.skipped_timelines import newest_history, write_placeholders
from pgstead.waiting import wait
from support.backup_server import BackupServer, backup_server

pytestmark = [pytest.mark.real, pytest.mark.exhaustive, pytest.mark.timeout(600)]


@pytest.fixture
def server(open_folder: Path) -> Iterator[BackupServer]:
    with backup_server(open_folder) as made:
        made.sql("CREATE TABLE kept (id int)")
        made.ask("backup", kind="full")
        yield made


def start_as_standby(server: BackupServer) -> None:
    (server.data / "standby.signal").touch(0o666)
    shutil.chown(server.data / "standby.signal", server.data.owner())
    server.start()


def promote(server: BackupServer, timeline: int) -> None:
    server.stop()
    start_as_standby(server)
    write_placeholders(str(server.data), newest_history(str(server.data)), timeline - 1)
    assert server.sql("SELECT pg_promote()")


def archive_row(server: BackupServer, row: int) -> None:
    server.sql(f"INSERT INTO kept VALUES ({row})")
    assert server.ask("flush")


@contextmanager
def on_another_member(server: BackupServer, timeline: int) -> Iterator[None]:
    """A standby is promoted beside the server, which knows nothing of that afterwards."""
    server.stop()
    own = server.data.with_name("own")
    subprocess.run(["cp", "-a", server.data, own], check=True)
    start_as_standby(server)
    promote(server, timeline)
    yield
    server.stop()
    shutil.rmtree(server.data)
    own.rename(server.data)
    server.start()


def archived(server: BackupServer, pattern: str) -> list[Path]:
    return sorted(server.repository.glob(f"*/archive/*/*/{pattern}"))


def restore_without_the_machine(server: BackupServer) -> None:
    wanted = {"labels": [server.ask("info")["taken"][-1]["label"]], "timeline": "latest"}
    server.stop()
    shutil.rmtree(server.data)
    for note in server.notes.glob("*.json"):
        note.unlink()
    server.folder(str(server.data.relative_to(server.root)))
    for verb in ("restore", "recover", "replace"):
        server.ask(verb, **wanted, target={})
    server.ask("confirm")
    server.start()


def test_the_own_line_is_followed_past_skipped_and_stray_timelines(server: BackupServer) -> None:
    promote(server, 3)
    archive_row(server, 1)
    with on_another_member(server, 5):
        archive_row(server, -1)
    for placeholder in archived(server, "0000000[24].history"):  # as in an older repository
        placeholder.unlink()
    archive_row(server, 2)
    archive_row(server, 3)
    look = server.ask("look", running={}, ended={})
    assert (look["strays"], look["recorded"]) == (5, False)
    server.ask("strays", up_to=5)
    assert server.ask("look", running={}, ended={})["recorded"]
    checked = server.ask("check")
    assert (checked["ok"], checked["rows"]) == (True, 3), checked["said"]

    restore_without_the_machine(server)
    assert server.sql("SELECT array_agg(id ORDER BY id) FROM kept") == [1, 2, 3]
    assert server.sql("SELECT timeline_id FROM pg_control_checkpoint()") == 6
    assert len(list(server.data.glob("pg_wal/*.history"))) == 5  # new standbys ask for each


def test_trigram_indexes_of_another_processor_are_rebuilt(
    server: BackupServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    server.sql("CREATE EXTENSION pg_trgm; CREATE TABLE names AS SELECT 'Žofie' AS name")
    server.sql("CREATE INDEX alike ON names USING gin (name gin_trgm_ops)")
    file = "SELECT pg_relation_filenode('alike')"
    before, run = server.sql(file), BackupServer.run
    with monkeypatch.context() as other:  # the kernel then names its 32-bit processor
        other.setattr(
            BackupServer, "run", lambda own, argv, **more: run(own, ["linux32", *argv], **more)
        )
        server.ask("backup", kind="incr")
    restore_without_the_machine(server)
    assert server.sql(file) != before
    assert server.sql("SELECT count(*) FROM names WHERE name LIKE '%Žof%'") == 1


def test_a_restore_test_that_ends_before_the_archive_fails(server: BackupServer) -> None:
    for row in range(3):
        archive_row(server, row)
    archived(server, "*/*.zst")[-2].unlink()
    checked = server.ask("check")
    assert not checked["ok"]
    assert "before the end of timeline 1: there is a gap" in checked["said"]


def test_a_second_timeline_of_one_number_is_kept_out_of_the_archive(server: BackupServer) -> None:
    def files() -> dict[Path, bytes]:
        paths = (*archived(server, "00000002.history"), *archived(server, "00000002*/*"))
        return {path: path.read_bytes() for path in paths}

    with on_another_member(server, 2):
        for _ in range(4):
            archive_row(server, -1)
    first = files()
    archive_row(server, 1)
    promote(server, 2)
    server.sql("INSERT INTO kept VALUES (2)")
    refusal = wait(lambda: server.ask("state")["refusal"] or None, deadline=60, what="a refusal")
    assert "the archive has another timeline 2" in refusal

    promote(server, 3)
    archive_row(server, 3)
    assert files() == first
    due = server.ask("look", running={}, ended={})["request"]
    assert due == {"kind": "full", "reason": "gap"}
    server.ask("backup", **due)
    restore_without_the_machine(server)
    assert server.sql("SELECT array_agg(id ORDER BY id) FROM kept") == [1, 2, 3]
