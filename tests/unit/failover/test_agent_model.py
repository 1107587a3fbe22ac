"""The agents' failover in a model in which anything can happen at any time.

The model itself fails a run that loses a confirmed write, lets a replaced leader confirm one,
deposes during a hold or a pause, or does so too often. A failure shows its seed and its story.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from itertools import product
from random import Random

import pytest

from pgstead.agent.failover.cluster import Mode
from pgstead.agent.failover.decision import MOST_FAILOVERS, next_step
from pgstead.agent.failover.observation import WITHDRAWN, Observation
from pgstead.agent.failover.steps import CastVote, FailoverStep, Lift
from support import agent_model as faults
from support.agent_model import FAULTS, LEADER_FAULTS, STALL, Fault, Model, Setup, storm, strike
from support.agent_world import TTL, Server, Violation

CLUSTERS = [
    Setup(members, mode, node_count)
    for (members, node_count), mode in product(
        ((3, 1), (5, 1), (5, 2)), (Mode.QUORUM, Mode.SYNCHRONOUS)
    )
]
FAST = TTL // 2
"""Ticks in which Patroni alone replaces no leader."""

every_cluster = pytest.mark.parametrize(
    "setup", CLUSTERS, ids=lambda one: f"{one.members}-{one.mode.value}-{one.node_count}"
)


@contextmanager
def running(seed: int, setup: Setup) -> Iterator[Model]:
    model = Model(seed, setup)
    try:
        yield model
    except Exception as error:
        error.add_note("\n".join((f"seed {seed}, {setup}", *model.world.story)))
        raise


def recovers(model: Model) -> bool:
    model.heal()
    return model.run(3 * TTL, until=model.is_whole)


def is_replaced(model: Model, old: Server, within: int) -> bool:
    return model.run(within, lambda: model.world.confirmer is not old)


def weather_storms(setup: Setup, seeds: range) -> None:
    """Each run has only some kinds of faults, so that rare combinations of those come often."""
    deposed = 0
    for seed in seeds:
        chance = Random(f"storm {seed}")
        rough = replace(
            setup,
            patience=chance.choice((2, 5, 10, 10)),
            delays=chance.choice((0, 0.005, 0.02)),
            late=chance.choice((0, 0.05, 0.2)),
            gate=chance.random() < 0.3,  # it would hide what the standbys let through
            sentinel=chance.random() < 0.25,
            agents=chance.random() < 0.8,
        )
        with running(seed, rough) as model:
            kinds = chance.sample(FAULTS, chance.choice((2, 4, len(FAULTS))))
            storm(model, chance.sample(LEADER_FAULTS, 2), kinds, blows=3)
            assert recovers(model)
        deposed += model.deposed
    assert deposed > len(seeds) / 4


@pytest.mark.slow
@every_cluster
def test_no_storm_loses_a_write_or_leaves_a_block(setup: Setup) -> None:
    weather_storms(setup, range(40 if setup.members == 3 else 15))


@pytest.mark.exhaustive
@every_cluster
def test_many_more_storms(setup: Setup) -> None:
    weather_storms(setup, range(100, 900 if setup.members == 3 else 400))


@every_cluster
@pytest.mark.parametrize("fault", LEADER_FAULTS)
def test_a_lost_leader_is_replaced_long_before_its_lease_ends(setup: Setup, fault: Fault) -> None:
    with running(0, setup) as model:
        old = model.world.elected
        strike(model, fault, old, 3 * TTL)
        assert model.run_to("is deposed", FAST // 2)
        assert is_replaced(model, old, FAST // 2)
        assert old.closed or not (old.lives and old.primary)


def test_a_sentinel_and_the_agents_do_not_hinder_each_other() -> None:
    fenced = deposed = 0
    for seed in range(12):
        with running(seed, Setup(sentinel=True)) as model:
            old = model.world.elected
            model.running["sentinel", ""].due += 1 + seed % 4
            model.power_off(old)
            assert is_replaced(model, old, FAST)
            assert recovers(model)
        assert model.fenced + model.deposed == 1
        fenced, deposed = fenced + model.fenced, deposed + model.deposed
    assert fenced
    assert deposed


@pytest.mark.parametrize("fault", [faults.command_holds, faults.patroni_is_paused])
def test_nobody_is_cut_off_during_a_hold_or_a_pause(fault: Fault) -> None:
    with running(0, Setup()) as model:
        strike(model, fault, model.world.elected, FAST)
        model.power_off(model.world.elected)
        model.run(FAST - 1)
        assert not model.promises
        assert model.run(3, lambda: model.deposed)


def test_after_three_failovers_the_next_is_left_to_patroni() -> None:
    with running(0, Setup()) as model:
        for number in range(MOST_FAILOVERS + 1):
            old = model.world.elected
            model.power_off(old)
            assert is_replaced(model, old, FAST) == (number < MOST_FAILOVERS)
            assert is_replaced(model, old, TTL)
            assert recovers(model)
            model.run(4)


@every_cluster
def test_no_failover_without_need(setup: Setup) -> None:
    """One standby loses the leader, agents crash, and the leader stalls for less than the limit."""
    for seed in range(3):
        with running(seed, replace(setup, late=0.2)) as model:
            chance, (leader, *standbys) = model.chance, model.world.servers.values()
            model.rough, one = True, standbys[seed % 2]
            model.cut(2 * TTL, (one.name, leader.name), (leader.name, one.name))
            for _ in range(6):
                strike(model, faults.host_freezes, leader, STALL)
                strike(model, faults.agent_crashes, chance.choice(standbys), chance.randrange(4))
                model.run(3 * STALL)
            assert not model.promises


# -- Controls: the model finds the loss when a step of the agents is left out ---------------------


def lifts_before_withdrawing(seen: Observation) -> FailoverStep:
    step = next_step(seen)
    withdraws = isinstance(step, CastVote) and step.state == WITHDRAWN
    return Lift() if withdraws and seen.promise else step


def lifts_for_any_new_leader(seen: Observation) -> FailoverStep:
    view, promise = seen.view, seen.promise
    is_new = view and promise and view.leader and view.term != promise.term
    return Lift() if is_new else next_step(seen)


def votes_before_replaying(seen: Observation) -> FailoverStep:
    return next_step(replace(seen, server=replace(seen.server, streamed=seen.server.standby)))


def old_leader_returns(model: Model, meanwhile: Callable[[Server], None] = lambda _: None) -> None:
    """While c, whose Patroni is late, still points at it."""
    a, _, c = model.world.servers.values()
    strike(model, faults.patroni_hangs, c, TTL)
    strike(model, faults.host_is_unplugged, a, TTL)
    model.run_to("b is promoted")
    meanwhile(c)
    strike(model, faults.network_returns, a, 0)


def standby_boots_and_old_leader_returns(model: Model) -> None:
    def reboot(server: Server) -> None:
        model.power_off(server)
        model.boot(server)
        strike(model, faults.patroni_hangs, server, TTL)

    old_leader_returns(model, reboot)


def agent_gives_up_and_hangs(model: Model) -> None:
    """Then the other one, which was slow to promise, finds its vote."""
    a, b, c = model.world.servers.values()
    model.cut(TTL, ("b", "a"))
    model.run(TTL, until=lambda: len(c.wal) > len(b.wal))
    strike(model, faults.patroni_hangs, b, TTL)
    strike(model, faults.host_is_unplugged, a, TTL)
    model.run_to("c: suspects")
    strike(model, faults.agent_hangs, c, 5 * STALL)
    model.run_to("b refuses nobody")
    strike(model, faults.agent_hangs, b, TTL)
    model.run_to("c is promoted")
    strike(model, faults.network_returns, a, 0)


def only_b_gets_a_write(model: Model) -> None:
    model.cut(TTL, ("c", "a"))
    model.run(3, until=lambda: not model.world.has_all(model.world.servers["c"]))


def standby_restarts_and_leader_dies(model: Model) -> None:
    a, b, _ = model.world.servers.values()
    only_b_gets_a_write(model)
    strike(model, faults.postgres_restarts, b, 8)
    model.power_off(a)


Story = Callable[[Model], None]
PLAIN = Setup(gate=False, guard=None)
"""Without the guard, which would hide what the agents let through."""
CONTROLS: dict[str, tuple[Story, Setup]] = {
    "no block": (old_leader_returns, replace(PLAIN, blocks=False)),
    "no block at boot": (
        standby_boots_and_old_leader_returns,
        replace(PLAIN, blocks_at_boot=False),
    ),
    **{
        decide.__name__: (story, replace(PLAIN, decide=decide))
        for story, decide in (
            (agent_gives_up_and_hangs, lifts_before_withdrawing),
            (old_leader_returns, lifts_for_any_new_leader),
            (standby_restarts_and_leader_dies, votes_before_replaying),
        )
    },
}


def losses(story: Story, setup: Setup) -> list[str]:
    found = []
    for seed in range(4):
        model = Model(seed, setup)
        try:
            story(model)
            model.run(FAST)
        except Violation as violation:
            found.append(str(violation))
    return found


@pytest.mark.parametrize("control", CONTROLS)
def test_a_write_is_lost_only_if_a_step_is_left_out(control: str) -> None:
    story, setup = CONTROLS[control]
    assert losses(story, setup)
    assert not losses(story, replace(PLAIN, mode=setup.mode))
