"""The schedules of the random drill."""

from __future__ import annotations

import itertools

import pytest

from pgstead.drills.faults.members import FILTER, LAG, MEMBER_FAULTS, POWER_OFF
from pgstead.drills.schedule import FEWEST, MOST, ScheduledFault, round_seeds, schedule

FAULTS = tuple(MEMBER_FAULTS.values())
LEASE = 20.0


def schedules(members: int, shared: tuple[str, ...] = ()) -> list[tuple[ScheduledFault, ...]]:
    return [schedule(seed, FAULTS, members, LEASE, shared) for seed in range(300)]


def test_a_seed_always_gives_the_same_round() -> None:
    planned = schedule(1, FAULTS, 3, LEASE)
    assert [(entry.fault.name, entry.member, entry.begins) for entry in planned] == [
        ("replication-cut", 0, 0.0),
        ("cut-received", 2, 4.5),
        ("lag", 1, 4.8),
    ]
    assert planned != schedule(2, FAULTS, 3, LEASE)


def test_the_seed_of_a_round_begins_a_drill_with_that_round() -> None:
    seeds = list(itertools.islice(round_seeds(7), 50))
    assert seeds[0] == 7
    assert list(itertools.islice(round_seeds(seeds[20]), 30)) == seeds[20:]
    assert set(seeds).isdisjoint(itertools.islice(round_seeds(8), 50))


@pytest.mark.parametrize("members", [2, 3, 5])
def test_every_fault_and_every_member_is_drawn(members: int) -> None:
    rounds = schedules(members)
    assert {len(planned) for planned in rounds} == set(range(FEWEST, MOST + 1))
    entries = [entry for planned in rounds for entry in planned]
    assert {entry.fault.name for entry in entries} == MEMBER_FAULTS.keys()
    assert {entry.member for entry in entries} == set(range(members))
    assert {entry.member for entry in entries if entry.fault is LAG} == set(range(1, members))
    assert any(e.member == 0 and e.ends - e.begins > LEASE for e in entries)


@pytest.mark.parametrize("members", [2, 3, 5])
def test_each_fault_begins_before_the_earlier_ones_are_over(members: int) -> None:
    for planned in schedules(members):
        for place, entry in enumerate(planned[1:], 1):
            assert planned[place - 1].begins <= entry.begins
            assert entry.begins <= max(earlier.ends for earlier in planned[:place])


def test_many_rounds_have_a_lag_while_the_leader_fails() -> None:
    def has_both(planned: tuple[ScheduledFault, ...]) -> bool:
        return any(
            lag.fault is LAG and other.member == 0 and other.begins < lag.ends
            for lag, other in itertools.combinations(planned, 2)
        )

    assert sum(map(has_both, schedules(3))) > 100


@pytest.mark.parametrize("shared", [(), (FILTER,)])
def test_faults_with_the_same_repair_never_overlap(shared: tuple[str, ...]) -> None:
    overlapping = [
        (first, second)
        for planned in schedules(3, shared)
        for first, second in itertools.combinations(planned, 2)
        if second.begins <= first.ends
    ]
    for first, second in overlapping:
        if first.member == second.member:
            assert set(first.fault.needs).isdisjoint(second.fault.needs)
    two_filters = any(all(FILTER in entry.fault.needs for entry in pair) for pair in overlapping)
    assert two_filters == (not shared)


def test_only_the_possible_faults_are_drawn() -> None:
    rounds = [schedule(seed, [POWER_OFF], 2, LEASE) for seed in range(20)]
    assert all(rounds)
    assert {entry.fault for planned in rounds for entry in planned} == {POWER_OFF}
