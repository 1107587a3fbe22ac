"""The debug log: what it records, and that it is private, limited, and never in the way."""

from __future__ import annotations

import logging
import os
import re
import sys
from pathlib import Path

import pytest

from pgstead import debug_files, debug_log
from pgstead.clients.postgres import Login, answers
from pgstead.clients.postgres.statements import logged_if_failed
from pgstead.errors import ClientError, CommandFailed
from pgstead.reach.local import on_this_computer
from pgstead.redaction import remember
from pgstead.run import run
from support.planted_secrets import closed_port
from support.stack import Stack


@pytest.fixture
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    return tmp_path / "cache/pgstead/logs"


@pytest.fixture
def recorded(caplog: pytest.LogCaptureFixture) -> pytest.LogCaptureFixture:
    """As a program that uses the library gets the records."""
    caplog.set_level(logging.DEBUG, "pgstead")
    return caplog


def test_a_program_is_recorded_with_its_error_and_without_its_bodies(
    recorded: pytest.LogCaptureFixture,
) -> None:
    remember(["hunter-two"])
    program = "import sys\nprint('answer', input())\nsys.exit('refused \\x1b hunter-two')"
    on_this_computer(None).run([sys.executable, "-c", program, '{"body": 1}'], stdin="request")
    (line,) = recorded.messages
    target = re.escape(f"run on this computer: {sys.executable} ...")
    assert re.fullmatch(target + r" \[[\d.]+ s\] exit code 1: refused \\x1b \*\*\*", line)


def test_a_program_that_is_late_is_recorded(recorded: pytest.LogCaptureFixture) -> None:
    with pytest.raises(CommandFailed):
        run(["sleep", "60"], timeout=0.01)
    assert re.fullmatch(r"run sleep 60 \[.* s\] failed: TimeoutExpired", recorded.messages[0])


def test_a_cause_that_the_caller_drops_is_recorded(recorded: pytest.LogCaptureFixture) -> None:
    with closed_port() as port:
        assert not answers(Login("127.0.0.1", port, "me", "a password", "no certificate"))
    (line,) = recorded.messages
    assert line.startswith(f"postgresql://me@127.0.0.1:{port}/postgres [")
    assert "Connection refused" in line


def test_only_a_failed_statement_is_recorded_and_none_of_its_values(
    recorded: pytest.LogCaptureFixture,
) -> None:
    with logged_if_failed("db", "select 1"):
        pass
    with pytest.raises(ClientError), logged_if_failed("db", "alter role app password 'abc'"):
        raise ClientError("permission denied")
    (line,) = recorded.messages
    assert re.fullmatch(
        r"db: alter role app password \.\.\. \[.*\] failed: permission denied", line
    )


def test_a_failed_command_names_its_private_log(tmp_path: Path) -> None:
    stack = Stack(tmp_path, "shop")
    (tmp_path / "home").mkdir()
    with closed_port() as port:
        (tmp_path / "ssh_config").write_text(f"Port {port}\n")
        hosts = {"kind": "hosts", "hosts": {"db1": "127.0.0.1"}, "ssh_config": "ssh_config"}
        single = {"postgres": {"members": 1, "synchronous": False}, "etcd": {"members": 1}}
        stack.write(single, platform=hosts)
        said = stack.run("plan", code=1).stderr
    log = Path(said.splitlines()[-1].removeprefix("debug log: "))
    assert log.stat().st_mode & 0o777 == 0o600
    text = log.read_text()
    assert text.startswith("pgstead plan\n")
    assert re.search(r"ssh on db1: true \[.* s\] exit code 255: .*Connection refused", text)
    assert "at pgstead.reach.host:" in text


def test_a_log_that_cannot_be_written_fails_no_command(tmp_path: Path) -> None:
    stack = Stack(tmp_path, "shop")
    (tmp_path / "home/.cache/pgstead").mkdir(parents=True)
    (tmp_path / "home/.cache/pgstead/logs").touch(0o600)
    stack.write({}, platform={"kind": "memory"})
    assert "debug log" not in stack.run("status", code=1).stderr
    stack.run("validate")


def test_a_disk_that_hangs_holds_up_nothing(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Opening a FIFO without a reader blocks, as a write to such a disk does."""
    monkeypatch.setattr(debug_files, "FLUSH_SECONDS", 0.5)
    with debug_files.written("pgstead up"):
        fifo = Path(debug_files.record_failure(None, "first") or "")
        fifo.unlink()
        os.mkfifo(fifo)
        debug_log.note("second")
        assert debug_files.record_failure(None, "third") is None
    os.close(os.open(fifo, os.O_RDONLY | os.O_NONBLOCK))  # lets the writer go on


def test_a_long_command_keeps_two_files(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(debug_files, "FILE_BYTES", 1000)
    with debug_files.written("pgstead console"):
        for number in range(200):
            debug_log.note(f"call {number}")
        path = Path(debug_files.record_failure(None, "the end") or "")
    files = sorted(folder.iterdir())
    assert files == [path.with_suffix(".earlier.log"), path]
    assert all(file.stat().st_size < 1100 for file in files)
    assert all(file.read_text().startswith("pgstead console\n") for file in files)
    assert "error: the end" in "".join(file.read_text() for file in files)


@pytest.mark.parametrize(("limit", "value"), [("FOLDER_FILES", 3), ("FOLDER_BYTES", 2500)])
def test_the_oldest_logs_are_removed(
    limit: str, value: int, folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(debug_files, limit, value)
    folder.mkdir(parents=True)
    for age in range(5):
        (folder / f"old{age}.log").write_text("x" * 1000)
        os.utime(folder / f"old{age}.log", (0, 1000 - age))
    with debug_files.written("pgstead up"):
        debug_log.note("a call")
    assert sorted(file.name for file in folder.glob("old*")) == ["old0.log", "old1.log"]
