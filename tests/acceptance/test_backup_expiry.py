"""What follows a backup on one server without a stack: its last WAL, and the expiry of old ones."""

from __future__ import annotations

import hashlib
import json
import re
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from pgstead.agent.common.wal import segment_at
from pgstead.clusters.backups import calls, catalog
from pgstead.modules.backups.pgbackrest import CONFIGURATION
from support.backup_server import BackupServer, backup_server, held_archiver

pytestmark = [
    pytest.mark.real,
    pytest.mark.timeout(600),
    pytest.mark.skipif(shutil.which("pgbackrest") is None, reason="pgbackrest is not installed"),
]

DAY = 86400


@pytest.fixture
def server(memory_folder: Path) -> Iterator[BackupServer]:
    with backup_server(memory_folder, keep="14d", verify=False) as one:
        yield one


def backups(server: BackupServer) -> catalog.Backups:
    return catalog.backups_of("main", server.ask("state", thorough=True), 4096)


def make_older(server: BackupServer, days: dict[str, int]) -> None:
    """Move these backups into the past, in pgBackRest's list of them."""
    (key,) = re.findall(r"cipher-pass=(.*)", server.place(CONFIGURATION).read_text())
    cipher = ["openssl", "enc", "-aes-256-cbc", "-md", "sha1", "-pass", "env:KEY"]

    def openssl(way: str, content: bytes) -> bytes:
        environment = {"KEY": key, "PATH": "/usr/bin"}
        return subprocess.run(
            [*cipher, way], input=content, env=environment, capture_output=True, check=True
        ).stdout

    (file,) = server.repository.glob("*/backup/*/backup.info")
    text = openssl("-d", file.read_bytes()).decode()
    sections: dict[str, dict[str, object]] = {}
    for name, lines in re.findall(r"^\[(.+)\]\n((?:.+\n)*)", text, re.MULTILINE):
        for entry, _, value in (line.partition("=") for line in lines.splitlines()):
            if entry != "backrest-checksum":
                sections.setdefault(name, {})[entry] = fields = json.loads(value)
            for moment in ("start", "stop") if entry in days else ():
                fields[f"backup-timestamp-{moment}"] -= days[entry] * DAY
    compact = json.JSONEncoder(separators=(",", ":")).encode
    checksum = hashlib.sha1(compact(sections).encode(), usedforsecurity=False).hexdigest()
    text = "".join(
        f"[{name}]\n" + "".join(f"{entry}={compact(value)}\n" for entry, value in entries.items())
        for name, entries in (*sections.items(), ("backrest", {"backrest-checksum": checksum}))
    )
    for one in (file, file.with_suffix(".info.copy")):
        one.write_bytes(openssl("-e", text.encode()))


@pytest.mark.guards_data
def test_expiry_keeps_each_moment_within_keep_and_fails_no_backup(server: BackupServer) -> None:
    server.sql("CREATE TABLE days (day int)")
    ages = {30: "full", 25: "incr", 20: "full", 5: "full"}
    for day, kind in ages.items():
        server.ask("backup", kind=kind)
        server.sql(f"INSERT INTO days VALUES ({day})")
    *expired, oldest_needed, newer = (taken.label for taken in backups(server).taken)
    make_older(server, dict(zip([*expired, oldest_needed, newer], ages, strict=True)))
    (folder,) = server.repository.glob("*/backup/*")
    stuck = folder / expired[0] / "bundle"
    stuck.chmod(0o555)

    server.ask("backup", kind="incr")
    for note in server.notes.glob("*.json"):  # as on a new leader
        note.unlink()
    found = backups(server)
    assert not found.failed
    assert "Permission denied" in catalog.warnings(found)["expiry"]
    assert server.ask("look", running={}, ended={})["verb"] != "backup"
    stuck.chmod(0o755)
    server.ask("expire")
    for note in server.notes.glob("*.json"):
        note.unlink()
    found = backups(server)
    assert not catalog.warnings(found)

    assert [taken.label for taken in found.taken[:-1]] == [oldest_needed, newer]
    assert not any((folder / label).exists() for label in expired)
    first = min(server.repository.glob("*/archive/*/*/*/*.zst")).name[:24]
    assert first == segment_at(1, found.taken[0].first, 2**24)
    assert not found.holes
    check = server.ask("check", label=oldest_needed)  # it replays all WAL since
    assert (check["ok"], check["rows"]) == (True, len(ages)), check["said"]


@pytest.mark.guards_data
def test_a_backup_fails_when_its_wal_is_not_archived(server: BackupServer) -> None:
    with held_archiver(server), pytest.raises(calls.Failed, match="WAL was archived for 1 s"):
        server.ask("backup", kind="full", server={"patience": 1})


@pytest.mark.exhaustive
def test_a_backup_waits_for_a_backlog_that_takes_over_a_minute(server: BackupServer) -> None:
    command = server.sql("SHOW archive_command")
    server.sql(f"ALTER SYSTEM SET archive_command = $$sleep 10; {command}$$")
    server.sql("SELECT pg_reload_conf()")
    with held_archiver(server):
        for _ in range(8):
            server.sql("SELECT pg_logical_emit_message(true, 'test', ''), pg_switch_wal()")
    server.ask("backup", kind="full", timeout=500)
    assert len(backups(server).taken) == 1
