"""The agents' stall limit, where they cannot fail over, and what a failure costs with them."""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from pgstead.errors import SpecError
from pgstead.modules.base import Context, Facts
from pgstead.modules.build import Blueprint, build
from pgstead.spec import expand, from_tree, loads
from pgstead.timings.fast_failover import obstacle, with_agents
from pgstead.timings.rules import unsafe
from pgstead.timings.settings import Agent, Client, Settings
from pgstead.timings.worst_case import worst_cases
from support.materials import FakeMaterials

Clock = Callable[..., Settings]

FOLDER = Path("/nowhere")
DSN = Client(connect_timeout=2, keepalives_idle=1, keepalives_interval=1, tcp_user_timeout=1)


def as_modules(cluster: dict[str, Any], *change: str) -> Blueprint:
    text = expand(from_tree({"name": "x", "cluster": cluster}, folder=FOLDER, environ={}))
    stack = loads(text.replace(*change) if change else text, folder=FOLDER, environ={})  # type: ignore[arg-type]
    return build(stack, Context(Facts("local"), FakeMaterials()))


@pytest.mark.parametrize(
    ("timings", "stall"),
    [
        ({}, 1),
        ({"target": "patroni"}, 3),
        ({"target": "seeds"}, 10),
        ({"target": "slow"}, 10),
        ({"target": "slow", "ttl": 30}, 10),
        ({"target": "slow", "stall": 2.5}, 2.5),
        ({"target": "40s"}, 3),
        ({"ttl": 3600}, 60),
    ],
)
def test_the_limit_follows_the_lease_in_clusters_and_modules(
    timings: dict[str, Any], stall: float, clock: Clock
) -> None:
    assert clock(timings).agent == Agent(stall=stall)
    assert as_modules({"timings": timings}).timings[0].settings.agent == Agent(stall=stall)


def test_no_default_limit_is_refused(clock: Clock) -> None:
    for ttl in (*range(20, 130), 300, 3600):
        assert not any(unsafe(clock({"ttl": ttl})))


@pytest.mark.parametrize(
    ("stall", "words"),
    [(0.5, "1"), (61, "60"), (11, "must be at most ttl / 2 = 10, given 11"), ("3s", "number")],
)
def test_a_wrong_limit_is_refused(stall: object, words: str, clock: Clock) -> None:
    with pytest.raises(SpecError, match=rf"cluster\.timings\.stall: .*{words}"):
        clock({"stall": stall})


def test_modules_get_one_warning_for_a_limit_that_the_lease_undercuts() -> None:
    (warning,) = as_modules({"timings": {"stall": 7}}, "stall: 7", "stall: 17").warnings
    assert "agent.stall is 17, but should be at most ttl / 2 = 10" in warning


def test_the_switch_reaches_the_modules() -> None:
    (found,) = as_modules({"postgres": {"agent": {"failover": False}}}).timings
    assert "switched off" in obstacle(found.settings)


@pytest.mark.parametrize(
    ("postgres", "words"),
    [
        ({"members": 1}, "no standby"),
        ({"members": 2}, "needs 3 members, and there are 2"),
        ({"synchronous": {"node_count": 2}}, "needs 4 members, and there are 3"),
        ({"synchronous": False}, "asynchronous"),
        ({"synchronous": {"strict": False}}, "not strict"),
        ({"agent": {"failover": False}}, "switched off"),
    ],
)
def test_where_agents_cannot_act_nothing_is_promised(
    postgres: dict[str, Any], words: str, clock: Clock
) -> None:
    settings = clock({}, postgres=postgres)
    assert words in obstacle(settings)
    assert with_agents(settings, shares_hosts=True) == {}


@pytest.mark.parametrize("target", ["fast", "patroni", "slow", "seeds", "40s"])
@pytest.mark.parametrize("shares_hosts", [True, False])
def test_agents_never_make_it_worse(target: str, clock: Clock, *, shares_hosts: bool) -> None:
    settings = replace(clock({"target": target}), client=DSN)
    without = worst_cases(settings)
    for fault, bound in with_agents(settings, shares_hosts=shares_hosts).items():
        assert 0 < (bound.seconds or 0) <= (without[fault].seconds or math.inf), fault


def test_patient_clients_of_a_dead_host_wait_longer(clock: Clock) -> None:
    patient = replace(clock(), client=replace(DSN, tcp_user_timeout=10))
    found = with_agents(patient, shares_hosts=True)
    assert found["leader-dead"].seconds == 10 + 1 + 2
    assert found["postgres-frozen"].seconds == 9


def test_the_manual_has_the_figures(clock: Clock) -> None:
    page = Path(__file__).resolve().parents[3] / "docs" / "agent.md"
    chapter = page.read_text(encoding="utf-8").split("## Fast failover")[1].split("\n## ")[0]
    settings = replace(clock(), client=DSN)
    columns = [with_agents(settings, shares_hosts=one) for one in (True, False)]
    for fault in columns[0]:
        (row,) = (one for one in chapter.splitlines() if f"`{fault}`" in one)
        figures = (
            "until the network is back" if bound.endless else f"{bound.seconds:g} s"
            for bound in (column[fault] for column in (*columns, worst_cases(settings)))
        )
        assert row.endswith(f"| {' | '.join(figures)} |")
