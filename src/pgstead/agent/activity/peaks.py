"""Finds the times in which a statement, or a type of wait, was far above its usual level. Pure.

Each has its own usual level, so that one session behind a lock stands out among many busy ones.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from itertools import chain

from pgstead.agent.activity.periods import SLOT, SLOT_STATEMENTS, Slot

_LEAST_SECONDS = 4
"""Of sessions above the usual level. Less may be chance."""

_LEAST_RISE = 0.3
"""Sessions above the usual level, on average during a short slot."""

_LONGEST_LULL = 2 * SLOT

_REPETITION = 0.25
"""Each further rise of the same thing counts so much, so that it leaves room for other causes."""

_MOST_PARTS = 4
"""A rise with more is one load that comes and goes."""

Series = Callable[[Slot], Mapping[str, int]]


def by_statement(slot: Slot) -> Mapping[str, int]:
    return slot.statements


def by_wait(slot: Slot) -> Mapping[str, int]:
    return slot.waits


@dataclass
class Rise:
    """Of the `key` in a `series`. `excess` are the seconds of sessions above the `usual` number."""

    series: Series
    key: str
    usual: float
    since: int
    until: int
    excess: float = 0.0
    rank: float = 0.0

    def overlap(self, other: Rise) -> int:
        """In seconds."""
        return max(0, min(self.until, other.until) - max(self.since, other.since))


def ranked_rises(slots: Mapping[int, Slot], length: int) -> list[Rise]:
    """In slots of that `length`, the most notable first.

    The rise of a wait is left out if those of single statements explain it.
    """
    of_statements = find_rises(slots, length, by_statement, _usual(slots, by_statement))
    of_statements.sort(key=lambda rise: -rise.excess)

    def explained(rise: Rise) -> float:
        parts = of_statements[:100]
        return sum(part.excess * rise.overlap(part) / (part.until - part.since) for part in parts)

    of_waits = find_rises(slots, length, by_wait, _usual(slots, by_wait))
    rises = of_statements + [rise for rise in of_waits if explained(rise) < rise.excess / 2]
    earlier: Counter[str] = Counter()
    for rise in sorted(rises, key=lambda rise: -rise.excess):
        rise.rank = rise.excess * _REPETITION ** earlier[rise.key]
        earlier[rise.key] += 1
    return sorted(rises, key=lambda rise: -rise.rank)


def parts_of(rise: Rise, slots: Mapping[int, Slot]) -> list[Rise]:
    """Its rises in short slots. The highest takes its rank, and the others are repetitions."""
    parts = find_rises(slots, SLOT, rise.series, {rise.key: rise.usual})
    if len(parts) > _MOST_PARTS:
        return [replace(rise, since=parts[0].since, until=parts[-1].until)]
    parts.sort(key=lambda part: -part.excess)
    for number, part in enumerate(parts):
        part.rank = rise.rank * part.excess / parts[0].excess * _REPETITION**number
    return parts


def _usual(slots: Mapping[int, Slot], series: Series) -> dict[str, float]:
    """For each key, the number of sessions that is still normal.

    A statement that a full slot lacks may have been just below the last one there.
    """
    cut_off = [
        min(slot.statements.values()) / slot.samples
        for slot in slots.values()
        if series is by_statement and len(slot.statements) >= SLOT_STATEMENTS
    ]
    least = _normal_limit(cut_off, len(slots))
    counts = [(series(slot), slot.samples) for slot in slots.values()]
    slots_with = Counter(chain.from_iterable(seconds for seconds, _ in counts))
    usual = dict.fromkeys(slots_with, least)
    for key, count in slots_with.items():
        if 2 * count > len(slots):  # the median of the others is zero
            seen = [seconds[key] / samples for seconds, samples in counts if key in seconds]
            usual[key] = max(least, _normal_limit(seen, len(slots)))
    return usual


def _normal_limit(seen: list[float], count: int) -> float:
    """By the median and the spread of `count` values, of which those not `seen` are zero."""
    if 2 * len(seen) <= count:
        return 0.0
    values = sorted([0.0] * (count - len(seen)) + seen)
    median = values[count // 2]
    return 1.5 * median + 3 * sorted(abs(value - median) for value in values)[count // 2]


def find_rises(
    slots: Mapping[int, Slot], length: int, series: Series, usual: Mapping[str, float]
) -> list[Rise]:
    """Those of the keys in `usual`, by their start."""
    rises: list[Rise] = []
    latest: dict[str, Rise] = {}
    least = min(_LEAST_RISE * length, _LEAST_SECONDS)
    for start, slot in sorted(slots.items()):
        for key, seconds in series(slot).items():
            if key not in usual or (excess := seconds - usual[key] * slot.samples) < least:
                continue
            if key not in latest or start - latest[key].until > _LONGEST_LULL:
                latest[key] = Rise(series, key, usual[key], start, start)
                rises.append(latest[key])
            latest[key].until = start + length
            latest[key].excess += excess
    return [rise for rise in rises if rise.excess >= _LEAST_SECONDS]
