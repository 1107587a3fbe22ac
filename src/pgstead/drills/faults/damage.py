"""Does damage: notes it first, and repairs it at once if it was only half done."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from pgstead.drills.cluster import DrilledCluster
from pgstead.drills.faults.notes import Notes
from pgstead.drills.faults.repair import Undo
from pgstead.drills.faults.selection import Check


@dataclass(frozen=True, slots=True)
class Struck:
    """Implements `drills.fault.Damage`."""

    what: str
    at: float
    restore: Callable[[], None]
    hold: float = 0.0


@dataclass(frozen=True, slots=True)
class SingleFault:
    """Implements `drills.fault.Fault`. It is not possible if one of its `checks` gives a reason."""

    name: str
    title: str
    strike: Callable[[DrilledCluster], Struck]
    checks: Sequence[Check] = ()

    def refused(self, cluster: DrilledCluster) -> str | None:
        return next((reason for check in self.checks if (reason := check(cluster))), None)


def strike(
    cluster: DrilledCluster,
    what: str,
    act: Callable[[], float],
    *,
    undos: Sequence[Undo] = (),
    hold: float = 0.0,
) -> Struck:
    """Do damage.

    `act` does it, and gives when it took effect, by `time.monotonic`. If it raises an error,
    everything is repaired before the error is passed on.
    """
    notes = Notes(cluster.notes, cluster.share_notes)

    def restore() -> None:
        for undo in undos:
            undo.undo(cluster.platform)
        notes.remove(undos)

    notes.add(undos)
    try:
        return Struck(what, act(), restore, hold)
    except BaseException:
        restore()
        raise


def beginning(act: Callable[[], object]) -> Callable[[], float]:
    """For an act that takes effect as soon as it begins."""

    def timed() -> float:
        at = time.monotonic()
        act()
        return at

    return timed


def ending(act: Callable[[], object]) -> Callable[[], float]:
    """For an act that takes effect only when it is done."""

    def timed() -> float:
        act()
        return time.monotonic()

    return timed
