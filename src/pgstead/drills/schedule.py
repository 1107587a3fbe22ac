"""The schedule of a random round: which faults, on whom, when and for how long. Pure.

Only `Random.random` is used, since Python keeps the results of no other method across versions.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass
from random import Random

from pgstead.drills.faults.members import LAG, LONG_READER, MemberFault

FEWEST, MOST = 3, 6
"""Faults in a round."""

SHORTEST = 3.0
"""Seconds that a fault lasts at least."""

LONGEST_PAUSE = 10.0
"""Seconds between the beginnings of two faults, at most."""

SEEDS = 10**9

_DRAWS = 100
"""A round has fewer faults if so many draws find no more that can overlap with the others."""


@dataclass(frozen=True, slots=True)
class ScheduledFault:
    """`member` 0 is the leader at the round's start; the standbys follow. Times are in seconds."""

    fault: MemberFault
    member: int
    begins: float
    ends: float

    def claims(self, shared: Collection[str]) -> set[tuple[str, int | None]]:
        """What it needs for itself. Of the things in `shared`, all members have only one."""
        return {(need, None if need in shared else self.member) for need in self.fault.needs}


def round_seeds(seed: int) -> Iterator[int]:
    """The seed of each round. A drill with one of these seeds begins with that round."""
    while True:
        yield seed
        seed = int(Random(f"after {seed}").random() * SEEDS)  # noqa: S311 - not for secrets


def schedule(
    seed: int,
    faults: Sequence[MemberFault],
    members: int,
    lease: float,
    shared: Collection[str] = (),
) -> tuple[ScheduledFault, ...]:
    """The faults of a round, in order; each begins while another lasts, if one does.

    Some outlast the leader's `lease`, so that Patroni's own election is tried too. Half of the
    rounds begin with a standby that lags throughout, since a loss of data needs that.
    """
    draw = Random(seed).random  # noqa: S311 - not for secrets

    def pick[T](choices: Sequence[T]) -> T:
        return choices[int(draw() * len(choices))]

    standbys, count = range(1, members), pick(range(FEWEST, MOST + 1))
    weighted = [fault for fault in faults for _ in range(fault.weight)]
    planned: list[ScheduledFault] = []
    now = 0.0
    if pick((True, False)) and LAG in faults:
        planned.append(ScheduledFault(LAG, pick(standbys), now, LONGEST_PAUSE + 2 * lease))
        now = LONGEST_PAUSE / 2
    for _ in range(_DRAWS):
        fault = pick(weighted)
        # The leader is hit as often as two standbys.
        member = pick(standbys if fault in (LAG, LONG_READER) else (0, 0, *standbys))
        lasts = 0.0 if fault.instant else SHORTEST + draw() * 1.5 * lease
        new = ScheduledFault(fault, member, round(now, 1), round(now + lasts, 1))
        lasting = [other for other in planned if other.ends >= new.begins]
        if any(other.claims(shared) & new.claims(shared) for other in lasting):
            continue
        planned.append(new)
        if len(planned) == count:
            break
        now += draw() * max(min(max(other.ends for other in planned) - now, LONGEST_PAUSE), 0.0)
    return tuple(planned)
