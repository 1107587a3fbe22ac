"""The program that makes a disk hang, with a process that syncs a file whenever it is asked to."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from pgstead import agent
from pgstead.agent.drills.hanging_disk import DISK_CALLS, status_of
from pgstead.agent.guests.processes import fields
from pgstead.waiting import wait

SERVER = """
import os, sys
print("ready", flush=True)
for line in sys.stdin:
    if line == "query\\n":
        print("answer", flush=True)
    elif not (child := os.fork()):
        print(os.getpid(), flush=True)
        os.fsync(os.open("wal", os.O_CREAT | os.O_WRONLY))
        print("committed", flush=True)
        os._exit(0)
"""

Server = subprocess.Popen[str]


def hanging_disk(*arguments: object) -> subprocess.CompletedProcess[str]:
    argv = agent.command("drills/hanging_disk.py", *map(str, arguments))
    return subprocess.run(argv, capture_output=True, text=True, check=False)


def ask(server: Server, request: str) -> str:
    print(request, file=server.stdin, flush=True)
    return server.stdout.readline().strip()


@pytest.fixture
def server(tmp_path: Path) -> Iterator[Server]:
    if reason := hanging_disk("check").stderr:
        pytest.skip(reason)
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen([sys.executable, "-c", SERVER], cwd=tmp_path, text=True, **pipes) as made:
        assert made.stdout.readline() == "ready\n"
        yield made
        hanging_disk("release", tmp_path / "marker")


@pytest.mark.parametrize("ending", ["release", "kill"])
def test_a_commit_hangs_until_the_tracer_ends_and_queries_do_not(
    server: Server, tmp_path: Path, ending: str
) -> None:
    held = hanging_disk("hold", tmp_path / "marker", tmp_path, fields(server.pid)[2])
    assert (held.returncode, held.stderr) == (0, "")
    call = Path(f"/proc/{ask(server, 'commit')}/syscall")
    disk_calls = set(map(str, DISK_CALLS[os.uname().machine]))
    wait(lambda: call.read_text().split()[0] in disk_calls, deadline=60, what="the fsync")
    assert [ask(server, "query") for _ in range(20)] == ["answer"] * 20
    if ending == "release":
        assert hanging_disk("release", tmp_path / "marker").returncode == 0
    else:
        os.kill(status_of(server.pid, "TracerPid"), signal.SIGKILL)
    assert server.stdout.readline() == "committed\n"
    assert ask(server, "query") == "answer"


def test_a_process_that_only_has_the_same_id_is_left_alone(server: Server, tmp_path: Path) -> None:
    held = hanging_disk("hold", tmp_path / "marker", tmp_path, f"{server.pid}:1")
    assert (held.returncode, held.stderr) == (1, "none of its processes runs\n")
    assert status_of(server.pid, "TracerPid") == 0
