"""What all programs of the agent share: files, processes, waits, WAL positions and sizes."""

from __future__ import annotations

import errno
import os
import random
import signal
import stat
import threading
from contextlib import suppress
from pathlib import Path

import psutil
import pytest

from pgstead.agent.common import mounts
from pgstead.agent.common.files import write_durably
from pgstead.agent.common.pgdata import Postmaster, read_postmaster
from pgstead.agent.common.process import (
    TIMED_OUT,
    end_process,
    output_or_exit,
    run_program,
    start_program,
)
from pgstead.agent.common.units import counted, format_size, some
from pgstead.agent.common.wait import ask_all, wait_for_zero, wait_until
from pgstead.agent.common.wal import (
    format_lsn,
    parse_lsn,
    segment_at,
    segment_begin,
    timeline_ends,
    timeline_of,
)


def test_a_file_is_on_disk_with_its_mode_before_it_has_its_name(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    file, synced = tmp_path / "file", []

    def fsync(descriptor: int) -> None:
        status = os.fstat(descriptor)
        is_folder = stat.S_ISDIR(status.st_mode)
        what = "folder" if is_folder else (status.st_size, stat.S_IMODE(status.st_mode))
        synced.append((what, file.exists()))

    monkeypatch.setattr(os, "fsync", fsync)
    write_durably(file, "caf\udce9", 0o664)
    assert synced == [((4, 0o664), False), ("folder", True)]
    assert file.read_bytes() == b"caf\xe9"
    write_durably(file, b"progress", sync=False)
    assert len(synced) == 2
    assert (file.read_bytes(), stat.S_IMODE(file.stat().st_mode)) == (b"progress", 0o600)


@pytest.mark.parametrize("call", ["fchown", "fchmod", "fsync", "replace"])
def test_a_failed_write_leaves_the_old_file_and_nothing_else(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, call: str
) -> None:
    def fail(*_: object) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    write_durably(tmp_path / "file", "old")
    monkeypatch.setattr(os, call, fail)
    with pytest.raises(OSError, match="No space"):
        write_durably(tmp_path / "file", "new", 0o644, owner=(os.getuid(), os.getgid()))
    assert {file.name: file.read_text() for file in tmp_path.iterdir()} == {"file": "old"}


def test_a_write_follows_no_link(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    precious, file, draft = (tmp_path / name for name in ("precious", "file", ".file.new"))
    precious.write_text("precious")
    file.symlink_to(precious)
    draft.symlink_to(precious)
    write_durably(file, "new", only_writer=True)
    assert file.read_text() == "new"

    # The link appears between the removal of a former draft and the creation of this one.
    monkeypatch.setattr("pgstead.agent.common.files.remove_file", lambda _: None)
    draft.symlink_to(precious)
    with pytest.raises(FileExistsError):
        write_durably(file, "newer", only_writer=True)
    assert precious.read_text() == "precious"


def test_a_file_that_must_be_new_is_never_overwritten(tmp_path: Path) -> None:
    write_durably(tmp_path / "key", "first", overwrite=False)
    with pytest.raises(FileExistsError):
        write_durably(tmp_path / "key", "second", overwrite=False)
    assert {file.name: file.read_text() for file in tmp_path.iterdir()} == {"key": "first"}


def test_a_program_gets_its_input_and_only_its_environment() -> None:
    argv = ["/bin/sh", "-c", '/bin/cat; echo "$A$HOME" >&2; exit 3']
    done = run_program(argv, {"A": "a"}, stdin="\udce9\r\n", errors="surrogateescape")
    assert (done.returncode, done.stdout, done.stderr) == (3, "\udce9\r\n", "a\n")
    assert run_program(["printf", r"\351"]).stdout == "\ufffd"
    with pytest.raises(FileNotFoundError):
        run_program(["/nowhere/program"])
    with pytest.raises(SystemExit, match=r"^sh failed: why$"):
        output_or_exit("sh", "-c", "echo why >&2; exit 1")


def test_only_a_program_with_a_time_limit_leaves_the_process_group() -> None:
    argv = ["cut", "-d", " ", "-f", "5", "/proc/self/stat"]
    assert int(run_program(argv).stdout) == os.getpgrp()
    assert int(run_program(argv, seconds=60).stdout) != os.getpgrp()


def test_a_program_is_ended_when_its_time_is_over() -> None:
    done = run_program(["sleep", "600"], seconds=0.05)
    assert (done.returncode, done.stderr) == (TIMED_OUT, "sleep did not end within 0.05 s")


def test_a_program_that_leads_a_group_ends_with_its_children() -> None:
    def has_gone() -> bool:
        with suppress(psutil.NoSuchProcess):
            return child.status() == psutil.STATUS_ZOMBIE
        return True

    leader = start_program(["sh", "-c", "sleep 600 & echo $!; wait"], start_new_session=True)
    child = psutil.Process(int(leader.stdout.readline()))
    end_process(leader)
    assert wait_until(has_gone, 30)

    member = start_program(["sleep", "600"])
    end_process(member)
    assert member.returncode == -signal.SIGTERM


def test_a_wait_asks_at_least_once_and_ends() -> None:
    answers = iter([False, False, True])
    assert wait_until(lambda: next(answers), 60, 0)
    assert wait_until(lambda: True, 0)
    assert not wait_until(lambda: False, 0.01, 0)


def test_a_wait_for_zero_lasts_only_while_less_is_left() -> None:
    assert wait_for_zero(iter([3, 2, 1, 0]).__next__, 0)
    assert wait_for_zero(iter([2, 5, 2, -1]).__next__, 60, 0)
    assert not wait_for_zero(iter([3, 2, 2, 0]).__next__, 0)


def test_one_that_hangs_or_fails_does_not_keep_the_other_answers() -> None:
    never = threading.Event()
    late, failed, answer = ask_all(lambda ask: ask(), [never.wait, lambda: 1 / 0, lambda: 7], 0.5)
    never.set()
    assert (type(late), type(failed), answer) == (TimeoutError, ZeroDivisionError, 7)


def test_a_position_lies_in_its_segment_and_reads_back() -> None:
    chance = random.Random(1)
    for _ in range(1000):
        position, size = chance.getrandbits(chance.randint(1, 64)), 1 << chance.randint(20, 30)
        timeline = chance.randint(1, 2**32 - 1)
        name = segment_at(timeline, position, size)
        assert parse_lsn(format_lsn(position)) == position
        assert (timeline_of(name), segment_begin(name, size)) == (timeline, position & -size)
    assert segment_at(2, parse_lsn("1A/FF000028"), 2**24) == "000000020000001A000000FF"
    assert timeline_ends("1\t0/30\tpromoted\n\n# skipped\n10\t1/0\t") == {1: 48, 10: 2**32}


@pytest.mark.parametrize(
    ("size", "text"),
    [
        (0, "0 B"),
        (1023, "1023 B"),
        (2048, "2 kB"),
        (2**20 - 1, "1 MB"),
        (1.4 * 2**30, "1.4 GB"),
        (99.97 * 2**30, "100 GB"),
        (420.4 * 2**30, "420 GB"),
        (2**52, "4096 TB"),
    ],
)
def test_a_size_prints_one_way(size: float, text: str) -> None:
    assert format_size(size) == text


def test_counts_and_lists() -> None:
    assert (counted(1, "row"), counted(1200, "index", "es")) == ("1 row", "1,200 indexes")
    assert (some("ab", 2), some("abcd", 2)) == ("a, b", "a, b and 2 more")


def test_fstab_names_the_disks_that_belong_there(monkeypatch: pytest.MonkeyPatch) -> None:
    lines = (
        r"UUID=1 /my\040data xfs",
        " # a /old ext4",
        "b /usb vfat ro,noauto",
        "c none swap",
        "",
    )
    monkeypatch.setattr(mounts, "read_text", lambda _: "\n".join(lines))
    assert mounts.fstab_mounts() == ["/my data"]


def test_a_postmaster_file_may_be_missing_or_unfinished(tmp_path: Path) -> None:
    assert read_postmaster(str(tmp_path)) == Postmaster("", "", "")
    (tmp_path / "postmaster.pid").write_text("7\n/data\n100\n")
    assert read_postmaster(str(tmp_path)) == Postmaster("7", "100", "")
    (tmp_path / "postmaster.pid").write_text("7\n/data\n100\n5432\n/run\n*\n1 2\nready   \n")
    assert read_postmaster(str(tmp_path)).status == "ready"
