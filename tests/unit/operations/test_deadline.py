"""Whatever hangs, the questions of a command end by its deadline, and say what is missing.

What hangs here does so until the test ends. So a test that returns has not waited for it.
"""

from __future__ import annotations

import socket
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from types import SimpleNamespace

import psutil
import pytest

from pgstead import deadline
from pgstead.clients.postgres import CONNECT_SECONDS, Login, verified
from pgstead.clusters import condition
from pgstead.deadline import Question
from pgstead.engine.state import keepers
from pgstead.errors import NoAnswer, PgsteadError
from pgstead.machine import Machine
from pgstead.operations import session, status
from pgstead.operations.availability import agents
from pgstead.operations.common.results import MemberStatus, Status
from pgstead.operations.lifecycle.up import up
from pgstead.operations.status import survey, waits
from pgstead.operations.status.poller import Watcher
from pgstead.parallel import together
from pgstead.platforms.memory import MemoryPlatform
from pgstead.run import run
from pgstead.waiting import wait
from support.asking import ASKING
from support.processes import living

STACK = """
name: late
platform: {kind: memory}
cluster: {postgres: {members: 2}, etcd: {members: 1}}
"""

SECONDS = 3.0
"""A deadline within which all is answered that does not hang."""


class Hang:
    """Waits for a server that has accepted the connection and says nothing."""

    def __init__(self, server: socket.socket) -> None:
        self.place = server.getsockname()

    def __call__(self, *_: object, **__: object) -> None:
        with suppress(OSError), socket.create_connection(self.place) as link:
            link.recv(1)


@pytest.fixture
def hang() -> Iterator[Hang]:
    with socket.create_server(("127.0.0.2", 0)) as server:
        yield Hang(server)


@pytest.fixture
def file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A stack whose members are all healthy."""
    monkeypatch.setenv("HOME", str(tmp_path))
    stack_file = tmp_path / "stack.yaml"
    stack_file.write_text(STACK)
    up(stack_file, ASKING)
    monkeypatch.setattr(survey, "_patroni_view", lambda _: None)
    monkeypatch.setattr(survey, "_etcd_roles", lambda _: {})
    monkeypatch.setattr(survey, "member_status", healthy)
    return stack_file


def healthy(machine: Machine, *_: object) -> MemberStatus:
    return MemberStatus(machine.name, "any", "running", "10.0.0.1")


@pytest.mark.slow
def test_a_question_that_hangs_costs_no_other_its_answer(hang: Hang) -> None:
    def both() -> dict[str, object]:
        return deadline.answers({"frozen": hang, "well": lambda: 1}, "late")

    with deadline.within(SECONDS):
        assert Question(both).answer_or(None) == {"frozen": "late", "well": 1}


def test_threads_of_parallel_work_inherit_the_deadline() -> None:
    with deadline.within(600):
        assert together(lambda _: deadline.is_set(), {"a": 1}) == {"a": True}
    assert together(lambda _: deadline.is_set(), {"a": 1}) == {"a": False}


def test_work_that_makes_progress_gets_more_time() -> None:
    def work() -> float:
        deadline.renew(600)
        return deadline.left()

    with deadline.within(60):
        assert Question(work).answer() > 60


@pytest.mark.parametrize(("runnable", "speed"), [(1, 1.0), (4, 1.0), (8, 0.5), (500, 0.25)])
def test_a_deadline_lasts_longer_on_an_overloaded_computer(
    runnable: int, speed: float, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The averages are high in each case, as they are while processes wait for a disk."""
    with monkeypatch.context() as patch:
        patch.setattr("os.cpu_count", lambda: 2)
        patch.setattr(Path, "read_bytes", lambda _: b"90.0 90.0 90.0 %d/900 4711\n" % runnable)
        assert deadline.real_seconds(10) == 10 / speed


def sleeper(mark: Path) -> list[str]:
    return ["sh", "-c", "sleep 600; :", str(mark)]


def sleepers(mark: Path) -> list[psutil.Process]:
    found = []
    for process in living():
        with suppress(psutil.Error):
            found += [process] * (process.cmdline() == sleeper(mark))
    return found


def test_a_program_ends_at_the_deadline_and_does_not_pass_for_a_failure(tmp_path: Path) -> None:
    def skipping_failures() -> str:
        with suppress(PgsteadError):
            run(sleeper(tmp_path), timeout=600)
        return "complete"

    assert Question(skipping_failures, 1).answer_or("late") == "late"
    wait(lambda: not sleepers(tmp_path), deadline=60, what="the program to end")


def test_a_program_under_a_deadline_reads_all_its_input() -> None:
    with deadline.within(600):
        assert run(["wc", "-c"], stdin="x" * 10**6).stdout.strip() == str(10**6)


def test_an_exit_waits_for_no_question_and_leaves_no_program(tmp_path: Path) -> None:
    script = f"""
import sys, threading
from pgstead import deadline, parallel, run
from pgstead.cli import signals
signals.abandon_threads()
program = lambda: run.run({sleeper(tmp_path)}, timeout=600)
asked = {{"program": program, "call": threading.Event().wait}}
deadline.Question(lambda: parallel.together(lambda ask: ask(), asked), 600)
sys.stdin.read()
print("answer")
signals.leave(1)
"""
    words, pipe = [sys.executable, "-c", script], subprocess.PIPE
    with subprocess.Popen(words, stdin=pipe, stdout=pipe, text=True) as command:
        program = wait(lambda: sleepers(tmp_path) or None, deadline=60, what="the program")[0]
        wait(lambda: program.children() or None, deadline=60, what="the program to be under way")
        assert command.communicate(timeout=60)[0] == "answer\n"
    assert command.returncode == 1
    wait(lambda: not sleepers(tmp_path), deadline=60, what="the program to end")


def test_keepers_of_the_state_that_hang_count_as_silent(hang: Hang) -> None:
    def frozen(*_: object) -> str:
        hang()
        return ""

    with deadline.within(0.5):
        answers = keepers.ask_all({"db1": frozen}, ("read",))
    assert str(answers["db1"]) == "db1 gave no answer in time"


@pytest.mark.slow
def test_status_names_all_that_hangs_at_once_and_keeps_the_rest(
    file: Path, hang: Hang, monkeypatch: pytest.MonkeyPatch
) -> None:
    def asked(machine: Machine, *_: object) -> MemberStatus:
        if machine.name == "postgres-1":
            hang()
        if machine.name == "etcd-1":
            return MemberStatus(machine.name, "etcd", "unhealthy", "", healthy=False)
        return healthy(machine)

    monkeypatch.setattr(survey, "member_status", asked)
    monkeypatch.setattr(survey, "_backups", hang)
    monkeypatch.setattr(agents, "look", hang)
    monkeypatch.setattr(MemoryPlatform, "power", hang)
    monkeypatch.setattr(condition, "ask", lambda *_: {"postgres-2": Question(hang)})
    with session.running_session(file) as opened, deadline.within(2 * SECONDS):
        seen = status.status(opened)
    assert {member.machine for member in seen.members if not member.healthy} == {
        "etcd-1",
        "postgres-1",
    }
    assert seen.problems == (
        "etcd-1: unhealthy (no answer in time from its host or platform)",
        "postgres-1: does not answer (no answer in time from its host or platform)",
        "the backups could not be checked: no answer in time",
        "the disks and log of postgres-2 could not be checked: no answer in time",
        "the agents could not be checked: no answer in time",
    )


def test_waiting_gives_a_slow_stack_more_time_at_each_look(monkeypatch: pytest.MonkeyPatch) -> None:
    allowed: list[float] = []

    def slow(_: object) -> Status:
        allowed.append(deadline.left())
        return Status("slow", "memory", (), () if allowed[2:] else ("late",))

    monkeypatch.setattr(waits, "status", slow)
    monkeypatch.setattr(waits, "BETWEEN_LOOKS", 0.0)
    monkeypatch.setattr(deadline, "now", lambda: sum(allowed))  # each look takes all of its time
    monkeypatch.setattr(waits, "time", SimpleNamespace(monotonic=deadline.now))
    assert status.status_once_whole(None, 3600).whole  # type: ignore[arg-type]
    assert allowed == [factor * deadline.SECONDS for factor in (1, 2, 4)]


@pytest.mark.parametrize(("seconds", "expected"), [(3600, [3, 6, 12, 12]), (10, [3, 3, 3, 3])])
def test_waiting_gives_each_login_more_time_as_far_as_the_look_has_it(
    monkeypatch: pytest.MonkeyPatch, seconds: int, expected: list[int]
) -> None:
    timeouts: list[int] = []

    def time_out(_: object) -> Status:
        login = Login("127.0.0.2", 5432, "postgres", "", "")
        asked = Question(lambda: verified(login, "ca.crt", CONNECT_SECONDS))
        timeouts.append(asked.answer()["connect_timeout"])
        return Status("slow", "memory", (), () if timeouts[3:] else ("late",))

    monkeypatch.setattr(waits, "status", time_out)
    monkeypatch.setattr(waits, "BETWEEN_LOOKS", 0.0)
    monkeypatch.setattr(deadline, "SECONDS", 11.0)
    monkeypatch.setattr(waits, "time", SimpleNamespace(monotonic=lambda: sum(timeouts)))
    status.status_once_whole(None, seconds)  # type: ignore[arg-type]
    assert timeouts == expected
    assert deadline.stretch() == 1


def test_a_state_that_hangs_is_an_error_of_the_command_and_of_the_console(
    file: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    thawed = threading.Event()
    monkeypatch.setattr(session, "open_stack_state", lambda *_, **__: thawed.wait())
    monkeypatch.setattr(deadline, "SECONDS", 0.3)
    monkeypatch.setattr(deadline, "GRACE", 0.0)
    watcher = Watcher(file)
    try:
        with (
            pytest.raises(NoAnswer, match="could not be read in time"),
            session.running_session(file),
        ):
            pass
        look = watcher.after(0, 60)
        assert look
        assert isinstance(look.error, NoAnswer)
    finally:
        watcher.close()
        thawed.set()
