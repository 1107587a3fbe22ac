"""What is known of a machine's processes, and which of them is a service's main one."""

import os
import subprocess
import sys
import time
from dataclasses import replace
from pathlib import Path

import psutil
import pytest

from pgstead.platforms.local import processes
from pgstead.platforms.local.processes import Process, holders

LOCK = Path("/machines/one/lock/haproxy")
SUPERVISOR = 10


@pytest.fixture(autouse=True)
def _all_have_it_open(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(processes, "_open_files", lambda _: {str(LOCK)})


def running(monkeypatch: pytest.MonkeyPatch, *living: Process) -> None:
    monkeypatch.setattr(processes, "find", {process.pid: process for process in living}.get)


@pytest.mark.parametrize("listed_as", ["sh", "env", "flock"])
def test_the_one_that_waits_for_the_lock_does_not_hold_it(
    monkeypatch: pytest.MonkeyPatch, listed_as: str
) -> None:
    orphan, waiting = Process(20, 1, 5, "haproxy"), Process(30, SUPERVISOR, 9, "flock")
    running(monkeypatch, orphan, waiting)
    assert holders(LOCK, [orphan, replace(waiting, name=listed_as)]) == [orphan]


@pytest.mark.parametrize("listed_as", ["flock", "haproxy"])
def test_a_worker_is_no_main_process(monkeypatch: pytest.MonkeyPatch, listed_as: str) -> None:
    master, worker = Process(20, SUPERVISOR, 5, "haproxy"), Process(21, 20, 6, "haproxy")
    running(monkeypatch, master, worker)
    listed = replace(master, name=listed_as)
    assert holders(LOCK, [listed, worker]) == [listed]


@pytest.mark.parametrize(
    ("name", "command", "becoming"),
    [
        ("supervisord", ["supervisord", "-c"], True),  # the copy that fork made
        ("flock", ["flock", "lock"], True),
        ("etcd", ["etcd", "--config-file"], False),
        ("etcd", [], False),
    ],
)
def test_a_process_that_is_not_the_server_yet(
    monkeypatch: pytest.MonkeyPatch, name: str, command: list[str], *, becoming: bool
) -> None:
    commands = {SUPERVISOR: ["supervisord", "-c"], 20: command}
    monkeypatch.setattr(processes, "_command", commands.__getitem__)
    monkeypatch.setattr(processes, "find", lambda _: None)
    assert processes.is_becoming(Process(20, SUPERVISOR, 5, name)) is becoming


def test_a_copy_that_has_just_begun_the_script_is_no_server_yet(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """It was found with its parent's name; its command is empty for a moment."""
    shown = iter([[], ["/bin/sh", "run"]])
    monkeypatch.setattr(
        processes, "_command", lambda pid: ["supervisord"] if pid == SUPERVISOR else next(shown)
    )
    monkeypatch.setattr(processes, "find", lambda _: Process(20, SUPERVISOR, 5, "sh"))
    assert processes.is_becoming(Process(20, SUPERVISOR, 5, "supervisord"))


def test_a_process_that_begins_another_program_is_asked_again(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """As HAProxy when it is reloaded: the kernel shows nothing of it for a moment."""
    shown = iter([{}, {}, {}, {"PGSTEAD_MACHINE": "stack/one"}])
    monkeypatch.setattr(psutil.Process, "environ", lambda _: next(shown))
    monkeypatch.setattr(psutil.Process, "cmdline", lambda _: [])
    assert processes._environment(os.getpid()) == {"PGSTEAD_MACHINE": "stack/one"}


def test_a_process_without_any_environment_has_no_marks(monkeypatch: pytest.MonkeyPatch) -> None:
    shown = iter([{}, {}])
    monkeypatch.setattr(psutil.Process, "environ", lambda _: next(shown))
    assert processes._environment(os.getpid()) == {}


def test_a_process_is_found_whatever_its_name_holds_and_until_it_ends() -> None:
    rename = "import sys; open('/proc/self/comm', 'w').write('a) (b')"
    words = [sys.executable, "-c", f"{rename}; print(flush=True); sys.stdin.read()"]
    before = time.time()
    with subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as child:
        assert child.stdout
        assert child.stdin
        child.stdout.readline()
        found = processes.find(child.pid)
        child.stdin.close()
        os.waitid(os.P_PID, child.pid, os.WEXITED | os.WNOWAIT)
        assert processes.find(child.pid) is None, "it is a zombie"
    assert found is not None
    assert (found.name, found.parent) == ("a) (b", os.getpid())
    assert before - 0.02 <= processes.started_at(found) <= time.time()
    assert not processes.alive(found)


def test_an_identity_has_the_kernels_start_even_while_the_clock_is_set(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    ticks = Path("/proc/self/stat").read_text().rpartition(")")[2].split()[19]
    real, former = psutil.boot_time, iter([psutil.boot_time() - 3600])
    monkeypatch.setattr(psutil, "boot_time", lambda: next(former, None) or real())
    found = processes.find(os.getpid())
    assert found is not None
    assert found.identity == f"{os.getpid()}:{ticks}"
