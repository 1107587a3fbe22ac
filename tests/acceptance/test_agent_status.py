"""Real agents as the commands see them: shown by `status`, and held by a command at work."""

from __future__ import annotations

import signal
from collections.abc import Iterator
from pathlib import Path

import psutil
import pytest

from acceptance.test_standalone import server
from pgstead.agent.daemon.keys import HOLD_KEY
from pgstead.clusters import agents
from pgstead.clusters.groups import group
from pgstead.operations import power
from pgstead.operations.session import Session
from pgstead.waiting import wait
from support.members import processes, session_of
from support.stack import SMALL, Stack, stack_in

pytestmark = [pytest.mark.real, pytest.mark.timeout(900)]

NAMES = ("postgres-1", "postgres-2")


@pytest.fixture
def stack(own_folder: Path) -> Iterator[Stack]:
    with stack_in(own_folder, "t-agent-status") as made:
        yield made


def agent_of(stack: Stack, machine: str) -> psutil.Process:
    found = processes(stack, machine).values()
    return next(one for one in found if any(w.endswith("/agent.py") for w in one.cmdline()))


def running(stack: Stack) -> dict[str, bool]:
    members = stack.status(code=0)["members"]
    return {one["machine"]: one["agent"]["running"] for one in members if one["agent"]}


def test_status_follows_the_agents_of_a_cluster(
    stack: Stack, monkeypatch: pytest.MonkeyPatch
) -> None:
    # On this platform, only logical slots give the agent a task.
    stack.write({**SMALL, "postgres": {"members": 2, "parameters": {"wal_level": "logical"}}})
    stack.up()
    assert running(stack) == dict.fromkeys(NAMES, True)
    one_that_hangs_is_a_problem_until_it_goes_on(stack)
    a_command_holds_only_agents_that_act(stack, monkeypatch)
    a_stopped_stack_has_one_problem(stack)


def one_that_hangs_is_a_problem_until_it_goes_on(stack: Stack) -> None:
    agent = agent_of(stack, NAMES[1])
    agent.send_signal(signal.SIGSTOP)
    try:
        (problem,) = wait(
            lambda: stack.status()["problems"] or None, deadline=60, what="it", interval=(8, 8)
        )
    finally:
        agent.send_signal(signal.SIGCONT)
    assert problem.startswith(f"{NAMES[1]}: its agent does not run")
    assert running(stack) == dict.fromkeys(NAMES, True)


def a_command_holds_only_agents_that_act(stack: Stack, monkeypatch: pytest.MonkeyPatch) -> None:
    with session_of(stack) as session:
        groups = group(session.machines)
        (scope,) = groups.patroni.values()
        etcd, key = agents.etcd_of(groups, scope), scope.prefix + HOLD_KEY
        seen: list[list[str]] = []

        def work(_session: Session, _names: tuple[str, ...]) -> None:
            seen.append([one.value.partition(" (")[0] for one in etcd.range(key)])

        monkeypatch.setattr(power, "started", work)
        power.start(stack.file, None)
        monkeypatch.setattr(agents, "ACTING", frozenset(agents.tasks_of(session.machine(NAMES[0]))))
        monkeypatch.setattr("pgstead.clusters.holds.PATIENCE", 30.0)  # for a busy machine
        power.start(stack.file, None)
    assert seen == [[], ["`pgstead start`"]]
    assert etcd.range(key) == ()


def a_stopped_stack_has_one_problem(stack: Stack) -> None:
    stack.run("stop", str(stack.file), "--yes")
    (problem,) = stack.status()["problems"]
    assert problem.startswith("the stack is stopped")
    stack.run("start", str(stack.file))
    assert running(stack) == dict.fromkeys(NAMES, True)


@pytest.mark.exhaustive
def test_a_standalone_server_has_no_etcd_to_report_to(stack: Stack) -> None:
    stack.write(**server(), backup={})
    stack.up()
    assert running(stack) == {"db": True}
    wait(lambda: stack.status()["members"][0]["agent"]["tasks"], deadline=60, what="its report")
