"""Commands that outlive the console."""

import stat
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

import pytest

from pgstead.console import jobs as module
from pgstead.console.jobs import Job, Jobs
from pgstead.errors import Refused

SECONDS = 20.0


@pytest.fixture
def command(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Stands in for `pgstead`: does what a file says, in whose folder `go` lets it end."""
    script = tmp_path / "python"
    script.write_text(
        f'#!/bin/sh\necho "$@"\nwhile [ ! -e {tmp_path}/go ]; do sleep 0.02; done\n'
        f"echo secret-word\nexit $(cat {tmp_path}/go)\n"
    )
    script.chmod(0o755)
    monkeypatch.setattr(sys, "executable", str(script))
    return tmp_path / "go"


def ended(jobs: Jobs) -> Job:
    deadline = time.monotonic() + SECONDS
    while (job := jobs.latest()) is None or job.running:
        assert time.monotonic() < deadline
        time.sleep(0.02)
    return job


@pytest.mark.parametrize("code", [0, 1])
def test_a_job_is_seen_by_others_while_it_runs_and_when_it_has_ended(
    tmp_path: Path, command: Path, code: int
) -> None:
    job = Jobs(tmp_path).start("up", Path("shop.yaml"), "--yes")
    assert job.running
    another = Jobs(tmp_path)
    latest = another.latest()
    assert latest
    assert (latest.running, latest.kind) == (True, "up")
    assert latest.command == "pgstead up shop.yaml --yes"
    with pytest.raises(Refused, match="still running"):
        another.start("backup", Path("shop.yaml"))
    command.write_text(str(code))
    done = ended(another)
    assert done.code == code
    assert done.seconds is not None
    log = another.log(done.name)
    assert log
    assert log.startswith("$ pgstead up shop.yaml --yes\n-m pgstead up shop.yaml --yes\n")


def test_of_two_jobs_that_are_confirmed_at_once_only_one_starts(
    tmp_path: Path, command: Path
) -> None:
    both = threading.Barrier(2)

    class Meeting(Jobs):
        def latest(self) -> Job | None:
            """Let the other one look too, unless it is kept out."""
            found = super().latest()
            with suppress(threading.BrokenBarrierError):
                both.wait(0.5)
            return found

    with ThreadPoolExecutor(2) as pool:
        tried = [pool.submit(Meeting(tmp_path).start, kind, Path("a")) for kind in ("up", "backup")]
    command.write_text("0")
    ended(Jobs(tmp_path))
    assert {type(one.exception()) for one in tried} == {type(None), Refused}


def test_a_log_is_for_its_owner_alone(tmp_path: Path, command: Path) -> None:
    command.write_text("0")
    Jobs(tmp_path).start("backup", Path("shop.yaml"))
    ended(Jobs(tmp_path))
    folder = tmp_path / module.FOLDER
    assert stat.S_IMODE(folder.stat().st_mode) == 0o700
    assert {stat.S_IMODE(one.stat().st_mode) for one in folder.glob("*.log")} == {0o600}


def test_a_killed_job_is_not_taken_for_a_running_one(tmp_path: Path) -> None:
    folder = tmp_path / module.FOLDER
    folder.mkdir()
    (folder / "20260101T120000000000Z-up.log").write_text("$ pgstead up shop.yaml\n")
    job = Jobs(tmp_path).latest()
    assert job
    assert (job.running, job.killed, job.code) == (False, True, None)


def test_only_logs_of_jobs_can_be_read(tmp_path: Path) -> None:
    (tmp_path / "key.log").write_text("secret")
    assert Jobs(tmp_path).log("../key") is None
    assert Jobs(tmp_path).latest() is None


def test_old_logs_are_deleted(tmp_path: Path, command: Path) -> None:
    folder = tmp_path / module.FOLDER
    folder.mkdir()
    for second in range(30):
        name = f"20260101T1200{second:02}000000Z-up"
        (folder / f"{name}.log").write_text("$ pgstead up\n")
        (folder / f"{name}.code").write_text("0")
    command.write_text("0")
    Jobs(tmp_path).start("backup", Path("shop.yaml"))
    ended(Jobs(tmp_path))
    assert len(list(folder.glob("*.log"))) == module.KEPT
    assert len(list(folder.glob("*.code"))) == module.KEPT
