"""Real agents as the commands see them: shown by `status`, and held by a command at work."""

from __future__ import annotations

import signal
from pathlib import Path

import psutil
import pytest

from acceptance.test_standalone import server
from pgstead.agent import PACKAGES
from pgstead.agent.daemon.keys import HELD_KEYS, HOLD_KEY
from pgstead.clusters import agents
from pgstead.clusters.groups import group
from pgstead.operations.lifecycle import power
from pgstead.waiting import wait
from support.members import processes, session_of
from support.stack import Stack, stack_in

pytestmark = [pytest.mark.real, pytest.mark.timeout(900)]

NAMES = ("postgres-1", "postgres-2")


def agent_of(stack: Stack, machine: str) -> psutil.Process:
    found = processes(stack, machine).values()
    return next(one for one in found if any(w.endswith("/agent.py") for w in one.cmdline()))


def running(stack: Stack) -> dict[str, bool]:
    members = stack.status(code=0)["members"]
    return {one["machine"]: one["agent"]["running"] for one in members if one["agent"]}


@pytest.mark.exhaustive
def test_an_agent_that_hangs_is_a_problem_until_it_goes_on(cluster: Stack) -> None:
    assert running(cluster) == dict.fromkeys(NAMES, True)
    agent = agent_of(cluster, NAMES[1])
    agent.send_signal(signal.SIGSTOP)
    try:
        (problem,) = wait(
            lambda: cluster.status()["problems"] or None, deadline=60, what="it", interval=(4, 4)
        )
    finally:
        agent.send_signal(signal.SIGCONT)
    assert problem.startswith(f"{NAMES[1]}: its agent does not run")
    cluster.becomes_whole()
    assert running(cluster) == dict.fromkeys(NAMES, True)


@pytest.mark.exhaustive
def test_an_agent_whose_package_is_gone_is_a_problem_until_it_is_back(cluster: Stack) -> None:
    launcher = next(word for word in agent_of(cluster, NAMES[1]).cmdline() if "/agent.py" in word)
    package = Path(launcher).with_name(PACKAGES)
    moved = package.rename(package.with_name("moved"))
    try:
        problems = wait(lambda: cluster.status()["problems"] or None, deadline=60, what="a problem")
    finally:
        moved.rename(package)
    assert any(problem.startswith(NAMES[1]) and "is gone" in problem for problem in problems)
    cluster.becomes_whole()


@pytest.mark.exhaustive
def test_a_start_holds_the_whole_cluster_only_without_a_leader(
    cluster: Stack, monkeypatch: pytest.MonkeyPatch
) -> None:
    with session_of(cluster) as session:
        groups = group(session.machines)
        (scope,) = groups.patroni.values()
        etcd, tasks = agents.etcd_of(groups, scope), agents.tasks_of(session.machine(NAMES[0]))

        def held(key: str) -> list[str]:
            return [one.value.partition(" (")[0] for one in etcd.range(scope.prefix + key)]

        def held_by_start() -> list[list[str]]:
            seen: list[list[str]] = []
            monkeypatch.setattr(
                power, "started", lambda *_: seen.extend(map(held, (HOLD_KEY, HELD_KEYS)))
            )
            power.start(cluster.file, NAMES[0])
            assert held(HOLD_KEY) == held(HELD_KEYS) == []
            return seen

        monkeypatch.setattr("pgstead.clusters.holds.PATIENCE", 30.0)  # for a busy machine
        with monkeypatch.context() as acting:
            acting.setattr(agents, "ACTING", frozenset(tasks))
            assert held_by_start() == [[], [NAMES[0]]]
        for name in sorted(NAMES, key=cluster.leader().__eq__):
            cluster.run("stop", str(cluster.file), name, "--yes")
        assert held_by_start() == [[], []]  # these agents only watch
        monkeypatch.setattr(agents, "ACTING", frozenset(tasks))
        assert held_by_start() == [["`pgstead start`"], []]
    cluster.run("start", str(cluster.file))


@pytest.mark.exhaustive
def test_a_stopped_stack_has_one_problem(cluster: Stack) -> None:
    cluster.run("stop", str(cluster.file), "--yes")
    (problem,) = cluster.status()["problems"]
    assert problem.startswith("the stack is stopped")
    cluster.run("start", str(cluster.file))
    cluster.becomes_whole()
    assert running(cluster) == dict.fromkeys(NAMES, True)


@pytest.mark.exhaustive
def test_a_standalone_server_has_no_etcd_to_report_to(own_folder: Path) -> None:
    with stack_in(own_folder, "t-agent-status") as stack:
        stack.write(**server(), backup={})
        stack.up()
        assert running(stack) == {"db": True}
        wait(
            lambda: bool(stack.status()["members"][0]["agent"]["tasks"]),
            deadline=60,
            what="its report",
        )
