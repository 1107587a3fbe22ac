"""Which machines get the agent's task `failover`."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from pgstead.machine import Machine
from pgstead.membership import AGENT
from pgstead.modules.agent.software import SETTINGS
from pgstead.modules.base import Context, Facts
from pgstead.modules.build import build
from pgstead.spec import from_tree
from support.materials import FakeMaterials


def machines(platform: str = "memory", **cluster: Any) -> list[Machine]:
    tree = {"name": "shop", "platform": {"kind": platform}, "cluster": cluster}
    stack = from_tree(tree, folder=Path("/nowhere"), environ={})
    return list(build(stack, Context(Facts(platform), FakeMaterials())).machines)


def settings(machine: Machine) -> Any:
    """Those of the task; None without it."""
    text = next((one.content for one in machine.software.files if one.path == SETTINGS), None)
    return text and json.loads(text)["tasks"].get("failover")


def may_filter(machine: Machine) -> bool:
    return any(one.capabilities for one in machine.software.services if one.name == AGENT)


@pytest.mark.parametrize(
    "postgres",
    [{}, {"members": 4, "synchronous": {"node_count": 2}}, {"members": 5}],
    ids=["default", "two of three standbys", "five members"],
)
def test_every_member_gets_it_and_no_other_machine(postgres: dict[str, Any]) -> None:
    found = [one for one in machines(postgres=postgres) if settings(one)]
    members = postgres.get("members", 3)
    assert [one.name for one in found] == [f"postgres-{n}" for n in range(1, members + 1)]
    for one in found:
        assert may_filter(one)
        assert "nftables" in [package.name for package in one.software.packages]


def test_it_is_told_the_stall_limit() -> None:
    assert 2.5 in (
        task["stall"] for task in map(settings, machines(timings={"stall": 2.5})) if task
    )


@pytest.mark.parametrize(
    ("platform", "postgres"),
    [
        ("local", {}),
        ("memory", {"members": 1}),
        ("memory", {"members": 2}),
        ("memory", {"synchronous": {"node_count": 2}}),
        ("memory", {"synchronous": False}),
        ("memory", {"synchronous": {"strict": False}}),
        ("memory", {"agent": {"failover": False}}),
    ],
    ids=["local", "one", "two", "no spare standby", "asynchronous", "not strict", "switched off"],
)
def test_where_it_cannot_act_there_is_neither_the_task_nor_its_right(
    platform: str, postgres: dict[str, Any]
) -> None:
    for one in machines(platform, postgres=postgres):
        assert not settings(one)
        assert not may_filter(one)
