"""Disk space, memory and PostgreSQL's last words: what is read, and when it is a problem."""

import os
import threading
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any, cast

import pytest

from pgstead import redaction
from pgstead.agent.common.wait import in_time
from pgstead.agent.health.problems import disk_of
from pgstead.clusters import condition
from pgstead.clusters.condition import Condition, Disk, LogLine, Memory
from pgstead.machine import path, replace_tokens
from pgstead.reach.base import Finished
from pgstead.run import run
from support.own_user import as_oneself

NOW = datetime(2026, 5, 4, 12, 0, tzinfo=UTC)
GB = 2**30
INVALID = "system ID is invalid"
FULL = 'could not write to file "pg_wal/xlogtemp.7": No space left on device'


@dataclass
class Here:
    """A reach whose machine is a folder."""

    root: Path
    lines: tuple[str, ...] = ()

    def run(self, argv: Sequence[str], *, timeout: float = 60.0) -> Finished:
        words = [replace_tokens(word, lambda _, name: f"{self.root}{name}") for word in argv]
        done = run(as_oneself(words), timeout=timeout, check=False)
        return Finished(done.code, done.stdout, done.stderr)

    def logs(self, service: str, *, follow: bool = False, lines: int = 100) -> Iterator[str]:
        assert (service, follow) == ("patroni", False)
        return iter(self.lines[-lines:])


def read(here: Here) -> Condition:
    return condition.read(cast("Any", here), path("/data"), ["patroni"])


def test_what_is_read_of_a_machine(tmp_path: Path) -> None:
    (tmp_path / "data" / "pg_wal").mkdir(parents=True)
    (tmp_path / "data.kept-20260504T120000").mkdir()
    discarded = tmp_path / "data.discarded-wal" / "20260504T120000Z"
    discarded.mkdir(parents=True)
    (discarded / "about.json").touch()
    seen = read(Here(tmp_path))
    assert seen.discarded_wal == (str(discarded),)
    (disk,) = seen.disks
    assert 0 < disk.free <= disk.size
    assert abs(disk.percent - disk_of("", os.statvfs(tmp_path)).percent) <= 1
    assert str(tmp_path).startswith(disk.mount)
    assert seen.memory
    assert 0 < seen.memory.available <= seen.memory.size
    assert seen.kept == (f"{tmp_path}/data.kept-20260504T120000",)
    assert seen.log == ()


def test_a_disk_is_as_full_as_df_says() -> None:
    """Of 100 blocks, 35 are reserved for root."""
    disk = disk_of("/", os.statvfs_result((4096, 4096, 100, 74, 39, 9, 9, 9, 0, 255)))
    assert (disk.percent, disk.filling) == (40, "")


def test_a_folder_that_is_being_copied_anew_still_has_a_disk(tmp_path: Path) -> None:
    assert read(Here(tmp_path)).disks


def test_lines_come_from_the_service_and_from_postgresqls_own_files(tmp_path: Path) -> None:
    now = datetime.now(UTC)
    (tmp_path / "data" / "log").mkdir(parents=True)
    (tmp_path / "data" / "current_logfiles").write_text("stderr log/today.log\n")
    (tmp_path / "data" / "log" / "today.log").write_text(f"{now:%F %T}.123 UTC [7] PANIC:  one\n")
    seen = read(Here(tmp_path, (f"{now:%F %T}.456 UTC [8] FATAL:  two",)))
    assert {line.text for line in seen.log} == {"one", "two"}


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        (f"2026-05-04 11:59:00.123 UTC [7] PANIC:  {FULL}", ("PANIC", FULL)),
        (f"2026-05-04T13:59:00+0200 db patroni[3]: [7] FATAL:  {FULL}", ("FATAL", FULL)),
        ("2026-05-04T11:59:00+0000 db patroni[3]: INFO: system ID is invalid", ("FATAL", INVALID)),
        (f"2026-05-04 11:50:00.123 UTC [7] PANIC:  {FULL}", None),
        ("2026-05-04 11:59:00.123 UTC [7] STATEMENT:  select 'PANIC:  x'", None),
        ("2026-05-04 11:59:00,123 INFO: no action", None),
        ("PANIC:  without a time", None),
    ],
    ids=[
        "own time",
        "journal's time",
        "Patroni's reason",
        "old",
        "a client's words",
        "Patroni's",
        "undated",
    ],
)
def test_recent_lines(line: str, expected: tuple[str, str] | None) -> None:
    found = [(one.level, one.text) for one in condition.recent([line], NOW)]
    assert found == ([expected] if expected else [])


def test_secrets_in_lines_stay_secret() -> None:
    redaction.remember({"known-secret"})
    said = "primary_conninfo is host=a password=unknown1 known-secret postgres://me:unknown2@b/c"
    (line,) = condition.recent([f"2026-05-04 11:59:00 UTC [7] FATAL:  {said}"], NOW)
    assert line.text == "primary_conninfo is host=a password=*** *** postgres://me:***@b/c"


def test_what_ends_the_server_is_told_before_what_ends_sessions() -> None:
    session = 'password authentication failed for user "app"'
    lines = [f"2026-05-04 11:59:0{n} UTC [7] FATAL:  {session}" for n in range(9)]
    assert len(condition.recent(lines, NOW)) == condition.SHOWN_LINES
    both = condition.recent(["2026-05-04 11:58:00 UTC [7] FATAL:  no pg_filenode.map", *lines], NOW)
    assert [line.text for line in both] == ["no pg_filenode.map"]


@pytest.mark.parametrize(
    ("disk", "words"),
    [
        (Disk("/data", 420 * 2**20, 0), "the disk at /data is full: 0 B of 420 MB are free"),
        (Disk("/data", 100 * GB, GB // 2), "is nearly full: 512 MB of 100 GB are free"),
        (Disk("/data", 100 * GB, 50 * GB, inodes=0), "is full: it can hold no more files"),
        (Disk("/data", 4000 * GB, 20 * GB), ""),
        (Disk("/data", GB, GB // 10), ""),
    ],
)
def test_a_disk_with_little_space(disk: Disk, words: str) -> None:
    assert words in disk.trouble
    assert bool(words) == bool(disk.trouble)


def test_memory_that_is_nearly_used_up() -> None:
    assert Memory(8 * GB, GB).trouble == ""
    said = Memory(8 * GB, 80 * 2**20).trouble
    assert said == "memory is nearly used up: 80 MB of 8 GB are available"


def test_a_server_that_crashes_again_and_again_is_told_though_it_serves_now() -> None:
    panic, fatal = LogLine(NOW, "PANIC", FULL), LogLine(NOW, "FATAL", "no pg_filenode.map")
    session = LogLine(NOW, "FATAL", "sorry, too many clients already")
    crashing = Condition(log=(panic, panic))
    assert list(crashing.troubles(healthy=True)) == [
        f"PostgreSQL crashed 2 times within 5 minutes: {FULL}"
    ]
    assert list(Condition(log=(fatal,)).troubles(healthy=True)) == []
    assert list(Condition(log=(fatal,)).troubles(healthy=False)) == [
        "PostgreSQL does not start: no pg_filenode.map"
    ]
    assert list(Condition(log=(session,)).troubles(healthy=False)) == []


@pytest.mark.parametrize(
    "text",
    [
        "could not connect to the primary server: Connection refused",
        'could not start WAL streaming: ERROR: replication slot "pg_1" is active for PID 6655',
    ],
)
def test_a_standby_that_has_lost_its_leader_has_started(text: str) -> None:
    lost = LogLine(NOW, "FATAL", text)
    assert list(Condition(log=(lost,)).troubles(healthy=False)) == [
        f"PostgreSQL could not follow the leader: {lost.text}"
    ]


def test_a_machine_that_hangs_is_left_to_itself() -> None:
    for_ever = threading.Event()
    found = in_time({"a": lambda: "here", "b": lambda: str(for_ever.wait())}, 0.5)
    assert found == {"a": "here"}
    for_ever.set()


@pytest.mark.parametrize("size", [timedelta(0), condition.RECENT])
def test_lines_are_recent_up_to_the_limit(size: timedelta) -> None:
    at = NOW - size
    assert condition.recent([f"{at:%F %T} UTC [1] PANIC:  x"], NOW)


@pytest.mark.parametrize(
    "works",
    ["database system is ready to accept connections", "started streaming WAL from primary"],
)
def test_an_error_after_which_the_server_worked_explains_nothing(works: str) -> None:
    said = (
        "PANIC:  crashed",
        "FATAL:  could not connect to the primary server",
        f"LOG:  {works}",
        "FATAL:  could not receive data from WAL stream",
    )
    found = condition.recent([f"2026-05-04 11:59:00 UTC [7] {one}" for one in said], NOW)
    assert [one.text for one in found] == ["could not receive data from WAL stream", "crashed"]
