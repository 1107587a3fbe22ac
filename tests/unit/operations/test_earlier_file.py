"""A stack file that was applied before the latest one is named as that, before anything else."""

from __future__ import annotations

import shutil
from dataclasses import replace
from pathlib import Path

import pytest

from pgstead.agent.health.finding import DOWN, Finding
from pgstead.operations.common.results import MemberStatus, Status
from pgstead.operations.session import open_session
from pgstead.operations.status.earlier_file import for_earlier_file
from support.stack import Stack

pytestmark = pytest.mark.slow

WARNING = "warning: this stack file is an earlier one"


def applied_twice(folder: Path, *, balancers: int) -> Stack:
    """Its file is the first one again, which has two load balancers."""
    stack = Stack(folder, "shop")
    (folder / ".pgstead").mkdir()  # for the simulated machines
    settings = {"platform": {"kind": "memory"}, "state": {"url": f"sqlite:///{folder}/team.db"}}
    stack.write({"load_balancer": {"members": 2}}, **settings)
    stack.up()
    shutil.copy(stack.file, folder / "first.txt")
    stack.write({"load_balancer": {"members": balancers}}, production=True, **settings)
    stack.up()
    assert WARNING not in stack.run("plan").stderr
    shutil.copy(folder / "first.txt", stack.file)
    return stack


def test_every_command_says_so_first_and_once(tmp_path: Path) -> None:
    stack = applied_twice(tmp_path, balancers=2)
    for command, code in {
        "plan": 0,
        "status": 1,
        "history": 0,
        "logs nobody": 2,
        "stop": 2,
    }.items():
        said = stack.run(*command.split(), code=code).stderr
        assert said.startswith(WARNING), command
        assert said.count(WARNING) == 1, command
    assert "earlier one" in stack.json("status", code=1)["notices"][0]
    stack.up()
    assert WARNING not in stack.run("plan").stderr


def test_status_raises_no_alarm_for_a_machine_that_is_gone(tmp_path: Path) -> None:
    seen = applied_twice(tmp_path, balancers=1).json("status", code=1)
    finding, *others = seen["findings"]  # no simulated machine answers
    assert finding["check"] == "stack-file"
    assert "cannot check load-balancer-2" in finding["text"]
    assert "load-balancer-1" in str(others)
    assert "load-balancer-2" not in str((others, seen["members"]))


def test_only_the_problems_of_a_machine_that_has_moved_are_dropped(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    stack = applied_twice(tmp_path, balancers=2)
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    names = ("postgres-1", "postgres-2")
    members = tuple(MemberStatus(name, "patroni", "down", "", healthy=False) for name in names)
    down = tuple(Finding("does not answer", DOWN).on(name) for name in names)
    with open_session(stack.file) as session:
        records = dict(session.state.recorded())
        moved = records["machine.postgres-2"]
        records["machine.postgres-2"] = replace(moved, place={"address": "10.0.0.14"})
        monkeypatch.setattr(session.state, "recorded", lambda: records)
        status = for_earlier_file(Status("shop", "hosts", members, down), session)
    assert "cannot check postgres-2;" in status.problems[0]
    assert status.problems[1:] == ("postgres-1: does not answer",)
    assert [member.machine for member in status.members] == ["postgres-1"]
