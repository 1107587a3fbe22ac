"""The script by which PostgreSQL fetches WAL, with a pgBackRest that only notes its calls."""

from __future__ import annotations

import fcntl
import os
import subprocess
import time
from pathlib import Path

import pytest

from pgstead.modules.parts.scripts import script
from pgstead.waiting import wait

pytestmark = pytest.mark.backups


def script_in(folder: Path) -> str:
    pgbackrest, fenced = folder / "pgbackrest", folder / "fenced"
    places = ("python", "program", "program_settings", "conf", "notes", "data", "programs")
    values = dict.fromkeys(places, folder) | {"folders": [""], "queue": 1, "processes": 1}
    values |= {"paired": False, "second_conf": None, "handed_over": folder / "handed-over"}
    return script(
        "backups/pgbackrest.sh.j2", pgbackrest=pgbackrest, fenced=fenced, **values
    ).content


@pytest.mark.parametrize(
    ("started_ago", "fenced_ago", "strict", "asks"),
    [
        (3600, None, "", True),
        (3600, 1, "", False),
        (3600, 120, "", True),
        (3600, 1, "own", True),
        (20, 30, "", True),
    ],
)
def test_only_a_standby_in_a_failover_does_without_the_archive(
    tmp_path: Path, started_ago: int, fenced_ago: int | None, strict: str, *, asks: bool
) -> None:
    started = tmp_path / "postmaster.opts"
    started.touch()
    os.utime(started, (time.time() - started_ago,) * 2)
    pgbackrest, fenced = tmp_path / "pgbackrest", tmp_path / "fenced"
    pgbackrest.write_text("#!/bin/sh\ntouch asked\nexit 1\n")
    pgbackrest.chmod(0o755)
    if fenced_ago is not None:
        fenced.touch()
        os.utime(fenced, (time.time() - fenced_ago,) * 2)
    done = subprocess.run(
        ["/bin/sh", "-c", script_in(tmp_path), "script", "get", "0" * 23 + "1", "segment"],
        cwd=tmp_path,
        env={**os.environ, "strict": strict},
        check=False,
    )
    assert (done.returncode, (tmp_path / "asked").exists()) == (1, asks)


@pytest.mark.parametrize(
    ("state", "handed_over_ago", "pushes"),
    [("stopping", 1, False), ("stopping", 7200, True), ("ready", -60, True)],
)
def test_only_a_leader_that_stops_in_a_handover_leaves_its_last_segment(
    tmp_path: Path, state: str, handed_over_ago: int, *, pushes: bool
) -> None:
    """A note from the future is what a clock leaves that is set back."""
    (tmp_path / "postmaster.pid").write_text("1\n" * 7 + f"{state}\n")
    for name, ago in (("postmaster.opts", 3600), ("handed-over", handed_over_ago)):
        (tmp_path / name).touch()
        os.utime(tmp_path / name, (time.time() - ago,) * 2)
    file = tmp_path / "script"
    file.write_text(script_in(tmp_path))
    argv = ["/bin/sh", file, "push", f"pg_wal/{1:024X}", "1", str(1 << 24)]
    done = subprocess.run(argv, cwd=tmp_path, capture_output=True, check=False)
    assert (tmp_path / "delivering").exists() == pushes
    assert pushes or done.returncode == 126


def test_pg_rewind_gets_its_segment_although_the_repository_was_slow(tmp_path: Path) -> None:
    """It calls from another folder, and Patroni would remove the data if it failed."""
    pgbackrest = tmp_path / "pgbackrest"
    pgbackrest.write_text(f'#!/bin/sh\n[ "$3" = --pg1-path={tmp_path} ] && touch "$6"\n')
    pgbackrest.chmod(0o755)
    (tmp_path / "hangs").touch()
    argv = ["get", "0" * 23 + "1", tmp_path / "RECOVERYXLOG"]
    subprocess.run(["/bin/sh", "-c", script_in(tmp_path), "script", *argv], cwd="/", check=True)
    assert (tmp_path / "RECOVERYXLOG").exists()


def test_late_answers_that_postgresql_has_passed_are_dropped(tmp_path: Path) -> None:
    answers = tmp_path / f"base/pgsql_tmp/pgsql_tmp.{tmp_path.name}"
    answers.mkdir(parents=True)
    passed, wanted, ahead = (f"{1:08X}{0:08X}{number:08X}" for number in (9, 10, 11))
    for name in (passed, f"{passed}.said", ahead, f"{ahead}.said", f"{wanted}.lock"):
        (answers / name).touch()
    (tmp_path / "hangs").touch()
    with (answers / f"{wanted}.lock").open() as under_way:
        fcntl.flock(under_way, fcntl.LOCK_EX)
        argv = ["/bin/sh", "-c", script_in(tmp_path), "script", "get", wanted, "segment"]
        done = subprocess.run(argv, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert (done.returncode, "has not answered yet" in done.stderr) == (1, True)
    assert {file.stem for file in answers.iterdir()} == {wanted, ahead}


def test_a_fetch_that_hangs_ends_with_its_server(tmp_path: Path) -> None:
    pgbackrest, segment = tmp_path / "pgbackrest", "0" * 23 + "1"
    pgbackrest.write_text("#!/bin/sh\nexec sleep 120\n")
    pgbackrest.chmod(0o755)
    for name in ("hangs", "postmaster.pid"):
        (tmp_path / name).touch()
    argv = ["/bin/sh", "-c", script_in(tmp_path), "script", "get", segment, "segment"]
    assert subprocess.run(argv, cwd=tmp_path, check=False).returncode == 1
    (tmp_path / "postmaster.pid").unlink()
    wait(lambda: any(tmp_path.rglob("*.said")), deadline=30, what="the fetch to end")


def is_locked(path: Path) -> bool:
    with path.open() as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return True
    return False


@pytest.mark.parametrize("files", [1, 2], ids=["alone", "in a batch"])
def test_a_pgbackrest_that_outlives_its_signal_keeps_no_later_segment_waiting(
    tmp_path: Path, files: int
) -> None:
    """The real one sometimes deadlocks in its handler of SIGTERM, as does each of its workers."""
    hang = "trap '' TERM; touch hanging; exec sleep 60"
    pgbackrest, file = tmp_path / "pgbackrest", tmp_path / "script"
    pgbackrest.write_text("#!/bin/sh\n" + (hang if files == 1 else f"({hang}) & wait"))
    pgbackrest.chmod(0o755)
    file.write_text(script_in(tmp_path))
    (tmp_path / "postmaster.pid").write_text(f"{os.getpid()}\n")
    (tmp_path / "pg_wal/archive_status").mkdir(parents=True)
    for number in range(files):
        (tmp_path / f"pg_wal/archive_status/{number + 1:024X}.ready").touch()
    (tmp_path / "ready").write_text("1\n")
    os.utime(tmp_path / "ready", (time.time() + 3600,) * 2)  # later than the configuration
    argv = ["/bin/sh", file, "push", f"pg_wal/{1:024X}", "1", str(1 << 24)]
    with subprocess.Popen(argv, cwd=tmp_path, stderr=subprocess.DEVNULL) as push:
        try:
            wait((tmp_path / "hanging").exists, deadline=30, what="pgBackRest to start")
            assert is_locked(tmp_path / "delivering")
        finally:
            push.terminate()
    (tmp_path / "standby.signal").touch()  # which ends a batch
    wait(lambda: not is_locked(tmp_path / "delivering"), deadline=20, what="the next turn")
