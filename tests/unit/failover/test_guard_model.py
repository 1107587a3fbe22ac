"""The promotion guard in the model: what is lost without it, and without each of its rules."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Any

import pytest

from pgstead.agent.failover.cluster import Mode
from pgstead.agent.failover.observation import EtcdView
from pgstead.agent.failover.proof import Roster, WalReport
from pgstead.agent.failover.succession import guard_step
from support import agent_model as faults
from support.agent_model import Model, Setup, strike
from support.agent_world import NO_WAL, TTL, Guard, Violation

LONG = 10 * TTL

Story = Callable[[Model], None]


def only_b_has_the_last_writes(model: Model) -> None:
    strike(model, faults.standby_lags, model.world.servers["c"], LONG)
    model.run(4)
    assert not model.world.has_all(model.world.servers["c"])


def standby_lags_and_the_other_reboots(model: Model) -> None:
    """Patroni drops b from `sync` although c has not caught up; then the leader dies."""
    a, b, _ = model.world.servers.values()
    only_b_has_the_last_writes(model)
    model.power_off(b)
    model.run(TTL)
    assert model.world.store.view.voters == ("c",)
    model.power_off(a)
    model.later(TTL + 8, lambda: model.boot(b))


def restarted_standby_reports_too_little(model: Model) -> None:
    a, b, _ = model.world.servers.values()
    only_b_has_the_last_writes(model)
    model.power_off(a)
    strike(model, faults.postgres_restarts, b, TTL + 8)


def standby_is_rebuilt_and_the_leader_reboots(model: Model) -> None:
    a, b, _ = model.world.servers.values()
    only_b_has_the_last_writes(model)
    strike(model, faults.standby_is_rebuilt, b, LONG)
    strike(model, faults.power_is_lost, a, TTL + 12)


def leader_outlives_its_lease(model: Model) -> None:
    """Its Patroni hangs and its PostgreSQL goes on, while c still streams from it."""
    a, b, c = model.world.servers.values()
    strike(model, faults.patroni_hangs, a, 2 * TTL)
    model.run(TTL - 4)
    strike(model, faults.patroni_hangs, c, TTL - 4)
    model.cut(TTL, ("b", "a"), ("c", "a"))
    model.run(1)
    b.wal = c.wal = a.wal
    model.run_to("b takes the key")
    model.later(3, lambda: model.world.cuts.pop(("c", "a")))


def believing(**changes: Any) -> Guard:
    """A guard that takes these facts for granted, of every member."""

    def guard(
        me: str, view: EtcdView, roster: Roster, reports: Mapping[str, WalReport], *, patient: bool
    ) -> object:
        given = {**changes, "source": roster.addresses[me]} if "source" in changes else changes
        believed = {name: replace(report, **given) for name, report in reports.items()}
        return guard_step(me, view, roster, believed, patient=patient)

    return guard


def trusting_sync(me: str, view: EtcdView, *rest: Any, patient: bool) -> object:
    last = view.last_leader and view.last_leader._replace(since=NO_WAL)
    return guard_step(me, replace(view, last_leader=last), *rest, patient=patient)


def outcome(story: Story, setup: Setup, seed: int) -> str:
    model = Model(seed, setup)
    try:
        model.run(6)
        story(model)
        model.later(2 * TTL, lambda: setattr(model.world.servers["c"], "lags", 0))
        model.run(4 * TTL)
        before = model.world.confirmed
        model.run(8)
    except Violation:
        return "lost"
    return "no writes" if model.world.confirmed == before else "writes"


CONTROLS: dict[Story, Guard] = {
    standby_lags_and_the_other_reboots: trusting_sync,
    restarted_standby_reports_too_little: believing(replayed=True),
    standby_is_rebuilt_and_the_leader_reboots: believing(catching_up=False),
    leader_outlives_its_lease: believing(source="the candidate"),
}
every_story = pytest.mark.parametrize("story", CONTROLS, ids=lambda story: story.__name__)


@every_story
def test_patroni_alone_loses_a_write(story: Story) -> None:
    assert "lost" in {outcome(story, Setup(guard=None, agents=False), seed) for seed in range(4)}


@every_story
def test_each_rule_of_the_guard_is_needed(story: Story) -> None:
    setup = Setup(guard=CONTROLS[story], agents=story is standby_lags_and_the_other_reboots)
    assert "lost" in {outcome(story, setup, seed) for seed in range(4)}


@every_story
@pytest.mark.parametrize("agents", [True, False], ids=["with agents", "without agents"])
def test_with_the_guard_nothing_is_lost_and_writes_come_back(story: Story, *, agents: bool) -> None:
    assert {outcome(story, Setup(agents=agents), seed) for seed in range(4)} == {"writes"}


@pytest.mark.parametrize("mode", [Mode.QUORUM, Mode.SYNCHRONOUS])
def test_a_leader_that_has_emptied_sync_is_succeeded(mode: Mode) -> None:
    model = Model(0, Setup(mode=mode, patience=2))
    a, *standbys = model.world.servers.values()
    strike(model, faults.command_holds, a, TTL)
    strike(model, faults.peers_are_cut, a, LONG)
    model.run(TTL // 2)
    sync = model.world.store.cluster.sync
    assert sync
    assert not sync.standbys
    model.power_off(a)
    assert model.run(2 * TTL, until=lambda: model.world.confirmer in standbys)


def test_of_five_members_one_may_be_down_for_long_when_the_leader_dies() -> None:
    model = Model(0, Setup(members=5))
    a, b, *others = model.world.servers.values()
    model.power_off(b)
    model.run(2 * TTL)
    model.power_off(a)
    assert model.run(TTL // 2, until=lambda: model.world.confirmer in others)
