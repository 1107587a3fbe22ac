"""Spread machines over several places: hosts, availability zones."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence

from pgstead.engine.resource import Recorded
from pgstead.machine import Machine
from pgstead.platforms.guests.attributes import KIND


def spread(
    machines: Iterable[Machine],
    names: Sequence[str],
    recorded: Mapping[str, Recorded],
    *,
    key: str,
) -> dict[str, str]:
    """The place of each machine: where it is already, or the one with the fewest of its kind.

    `key` is the record's key for the place. Of equal places the first is taken, so nothing
    moves when names are added to a stack file, and new members go there.
    """
    known = list(machines)
    placed: dict[str, str] = {}
    for machine in known:
        there = recorded.get(f"{KIND}.{machine.name}")
        name = there.place.get(key) if there else None
        if name is not None:
            placed[machine.name] = str(name)
    count = Counter((_group(one), placed[one.name]) for one in known if one.name in placed)
    for machine in known:
        if machine.name not in placed:
            group = _group(machine)
            name = min(names, key=lambda one: count[group, one])
            placed[machine.name] = name
            count[group, name] += 1
    return placed


def _group(machine: Machine) -> str:
    """Machines of one kind are spread evenly, whatever their cluster."""
    return type(machine.membership).__name__
