"""Finds the times in which a server's load was far above its usual one. Pure.

Each type of wait has its own usual level, so that one session behind a lock stands out among many
that use the processor.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

from pgstead.agent.activity.periods import SLOT, Slot

_LEAST_SECONDS = 4
"""Of sessions above the usual level. Less may be chance."""

_LEAST_RISE = 0.3
"""Sessions above the usual level, on average during a short slot."""

_LONGEST_LULL = 2 * SLOT


@dataclass
class Rise:
    """`excess` are the seconds of sessions above the usual level, by type of wait."""

    since: int
    until: int
    excess: dict[str, float] = field(default_factory=dict)

    @property
    def size(self) -> float:
        return sum(self.excess.values())


def usual_levels(slots: Mapping[int, Slot]) -> dict[str, float]:
    """For each type of wait, the number of sessions that is still normal: by median and spread."""
    loads: dict[str, list[float]] = {}
    for slot in slots.values():
        for wait, seconds in slot.waits.items():
            loads.setdefault(wait, []).append(seconds / slot.samples)
    levels = {}
    for wait, seen in loads.items():
        values = [0.0] * (len(slots) - len(seen)) + seen
        median = _median(values)
        levels[wait] = 1.5 * median + 3 * _median([abs(value - median) for value in values])
    return levels


def _median(values: list[float]) -> float:
    return sorted(values)[(len(values) - 1) // 2]


def find_rises(slots: Mapping[int, Slot], length: int, usual: Mapping[str, float]) -> list[Rise]:
    """The rises in slots of that `length`, the largest first."""
    rises: list[Rise] = []
    for start, slot in sorted(slots.items()):
        above = {
            wait: seconds - usual.get(wait, 0.0) * slot.samples
            for wait, seconds in slot.waits.items()
        }
        excess = {wait: seconds for wait, seconds in above.items() if seconds > 0}
        if sum(excess.values()) < min(_LEAST_RISE * length, _LEAST_SECONDS):
            continue
        if not rises or start - rises[-1].until > _LONGEST_LULL:
            rises.append(Rise(start, start))
        rise = rises[-1]
        rise.until = start + length
        for wait, seconds in excess.items():
            rise.excess[wait] = rise.excess.get(wait, 0.0) + seconds
    large = (rise for rise in rises if rise.size >= _LEAST_SECONDS)
    return sorted(large, key=lambda rise: -rise.size)
