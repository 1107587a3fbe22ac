"""The watchdog outlasts Patroni's waits for etcd in a new stack; any other is told what to set."""

from __future__ import annotations

import re
from dataclasses import replace
from functools import reduce
from pathlib import Path
from typing import Any

import pytest

from pgstead.modules.base import Context, Facts
from pgstead.modules.build import Blueprint, build
from pgstead.spec import Stack, expand, from_tree, loads
from pgstead.spec.timings import Timings
from pgstead.timings import watchdog
from pgstead.timings.rules import watchdog_warning
from pgstead.timings.settings import Patroni
from pgstead.timings.targets import LEAST_TTL, LONGEST_TTL, TARGETS, calmest, merged
from pgstead.timings.worst_case import RESET, worst_cases
from support.materials import FakeMaterials
from support.patroni_rounds import DEAD, HANGS, RUNS, STOPPED, longest_wait

Tree = dict[str, Any]

NOWHERE = Path("/nowhere")


def stack_with(timings: Tree, etcd: int = 3) -> Stack:
    cluster = {"timings": timings, "etcd": {"members": etcd}}
    tree = {"name": "shop", "platform": {"kind": "memory"}, "cluster": cluster}
    return from_tree(tree, folder=NOWHERE, environ={})


def new() -> Context:
    return Context(Facts("memory"), FakeMaterials())


def running(context: Context) -> Context:
    return replace(context, recorded=lambda _: "ready")


def patroni_of(blueprint: Blueprint) -> Patroni:
    patroni = blueprint.timings[0].settings.patroni
    assert patroni is not None
    return patroni


def warning_of(blueprint: Blueprint) -> str:
    return "".join(text for text in blueprint.warnings if "reset the healthy leader" in text)


def following(advice: str, timings: Tree) -> Tree:
    for key, text in re.findall(r"timings\.([\w.]+) to (-?\w+)", advice):
        value: Any = text if key == "target" else int(text)
        change = reduce(lambda below, name: {name: below}, reversed(key.split(".")), value)
        timings = merged(timings, change)
    return timings


def longest_of(patroni: Patroni, states: list[str]) -> float:
    """Whichever member is left, and whenever in a round the others fail."""
    orders = {(*states[shift:], *states[:shift]) for shift in range(len(states))}
    return max(longest_wait(patroni, order, moment) for order in orders for moment in range(6))


@pytest.mark.parametrize(
    ("target", "states"),
    [
        ("fast", [HANGS]),
        ("fast", [DEAD]),
        ("fast", [HANGS] * 3),
        ("fast", [STOPPED, STOPPED, RUNS]),
        ("fast", [DEAD, DEAD, RUNS]),
        ("patroni", [HANGS] * 3),
        ("slow", [HANGS, HANGS, RUNS]),
        ("fast", [HANGS] * 5),
        ("fast", [*[HANGS] * 4, RUNS]),
    ],
)
def test_patroni_gives_up_on_etcd_within_the_rule(target: str, states: list[str]) -> None:
    settings = Timings(target=target).settings(etcd_members=len(states))
    patroni = watchdog.advised(settings)
    gap = longest_of(patroni, states) + watchdog.VERDICT
    assert gap <= watchdog.longest_gap(patroni, settings.etcd) <= patroni.watchdog_timeout


def test_with_the_released_defaults_it_is_late_unless_etcd_keeps_its_quorum() -> None:
    patroni = Timings().settings().patroni
    assert patroni is not None
    assert longest_of(patroni, [HANGS] * 3) > patroni.watchdog_timeout
    gap = round(longest_of(patroni, [HANGS, RUNS, RUNS]), 3)
    assert gap <= watchdog.gap_with_quorum(patroni, None) < patroni.watchdog_timeout


@pytest.mark.parametrize("target", [*TARGETS, "40s"])
def test_a_new_stack_is_safe_and_no_fault_costs_more(target: str) -> None:
    stack = stack_with({"target": target})
    assert stack.cluster is not None
    blueprint = build(stack, new())
    assert not warning_of(blueprint)
    assert worst_cases(blueprint.timings[0].settings) == worst_cases(stack.cluster.timing_settings)


def test_every_lease_of_a_target_has_safe_timings_that_fence_in_time() -> None:
    for ttl in range(LEAST_TTL, LONGEST_TTL + 1):
        patroni = watchdog.advised(Timings(**calmest(ttl)).settings())
        assert patroni.ttl == ttl
        assert watchdog.longest_gap(patroni, None) <= patroni.watchdog_timeout
        assert patroni.watchdog_timeout + watchdog.request_timeout(patroni, None) < ttl


def test_a_new_stack_keeps_its_timings_once_it_runs_and_as_modules() -> None:
    stack, context = stack_with({}), new()
    blueprint = build(stack, context)
    first = patroni_of(blueprint)
    assert (first.ttl, first.retry_timeout, first.safety_margin) == (20, 3, 3)
    assert blueprint.timings[0].fitted == {"patroni.retry_timeout", "patroni.safety_margin"}
    modules = loads(expand(stack), folder=NOWHERE, environ={})
    assert patroni_of(build(modules, running(context))) == first


@pytest.mark.parametrize("target", TARGETS)
@pytest.mark.parametrize("etcd", [5, 7])
def test_a_larger_etcd_gets_a_longer_lease_and_agents_as_fast(target: str, etcd: int) -> None:
    stack, context = stack_with({"target": target}, etcd), new()
    blueprint, usual = build(stack, context), build(stack_with({"target": target}), new())
    assert not warning_of(blueprint)
    assert blueprint.timings[0].settings.agent == usual.timings[0].settings.agent
    modules = loads(expand(stack), folder=NOWHERE, environ={})
    assert patroni_of(build(modules, running(context))) == patroni_of(blueprint)


@pytest.mark.parametrize("timings", [{"ttl": 20}, {"target": "30s"}])
def test_a_lease_that_the_file_asks_for_stays(timings: Tree) -> None:
    blueprint = build(stack_with(timings, etcd=7), new())
    assert "patroni.ttl" not in blueprint.timings[0].fitted
    assert warning_of(blueprint)


def test_what_the_file_says_stays() -> None:
    blueprint = build(stack_with({"retry_timeout": 8, "watchdog": {"safety_margin": -1}}), new())
    assert not blueprint.timings[0].fitted
    assert warning_of(blueprint)


def test_without_a_watchdog_nothing_is_changed_or_said() -> None:
    blueprint = build(stack_with({}), replace(new(), facts=Facts("memory", has_watchdog=False)))
    assert not blueprint.timings[0].fitted
    assert not warning_of(blueprint)


@pytest.mark.parametrize(("margin", "retry_timeout"), [(-1, 8), (3, 3)])
def test_a_stack_whose_state_is_lost_keeps_its_timings(margin: int, retry_timeout: int) -> None:
    files = {"/etc/patroni/patroni.yml": f"watchdog:\n  safety_margin: {margin}\n"}
    context = replace(new(), look=lambda _, path: files.get(path))
    patroni = patroni_of(build(stack_with({}), context))
    assert (patroni.safety_margin, patroni.retry_timeout) == (margin, retry_timeout)


@pytest.mark.parametrize(
    ("timings", "etcd"), [({}, 3), ({}, 5), ({"target": "slow"}, 3), ({"target": "40s"}, 3)]
)
def test_a_released_stack_is_told_what_to_set_and_that_is_safe(timings: Tree, etcd: int) -> None:
    context = running(new())
    before = build(stack_with(timings, etcd), context)
    assert not before.timings[0].fitted
    assert worst_cases(before.timings[0].settings)["etcd-down"].note == RESET
    for advice in warning_of(before).split("instead"):
        after = build(stack_with(following(advice, timings), etcd), context)
        settings = after.timings[0].settings
        assert not warning_of(after)
        assert worst_cases(settings)["etcd-down"].seconds == 0
        assert settings.agent == before.timings[0].settings.agent
        old, safe = patroni_of(before), patroni_of(after)
        for halfway in (replace(old, ttl=safe.ttl), replace(safe, ttl=old.ttl)):
            assert old.watchdog_timeout <= halfway.watchdog_timeout < halfway.ttl


def test_a_machine_that_another_margin_would_replace_is_advised_a_longer_lease() -> None:
    text = watchdog_warning(Timings().settings(), is_cluster=False, target=None, keeps_margin=True)
    assert "retry_timeout to 3, patroni.watchdog_safety_margin to -1, patroni.ttl to 34," in text
