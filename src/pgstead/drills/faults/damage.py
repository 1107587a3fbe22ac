"""Does damage: notes it first, and repairs it at once if it was only half done."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from pgstead.drills.cluster import DrilledCluster
from pgstead.drills.faults.notes import Notes
from pgstead.drills.faults.repair import Undo
from pgstead.platforms.base import Platform


@dataclass(frozen=True)
class Struck:
    """Implements `drills.fault.Damage`."""

    what: str
    at: float
    hold: float
    undos: tuple[Undo, ...]
    platform: Platform
    notes: Notes

    def restore(self) -> None:
        """Repair what was broken, and remove it from the notes."""
        for undo in self.undos:
            undo.undo(self.platform)
        self.notes.remove(self.undos)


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
    notes.add(undos)
    try:
        at = act()
    except BaseException:
        Struck(what, 0.0, hold, tuple(undos), cluster.platform, notes).restore()
        raise
    return Struck(what, at, hold, tuple(undos), cluster.platform, notes)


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
