"""Statistics over all rounds of a fault. Pure."""

from __future__ import annotations

import math
import statistics
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass

from pgstead.drills.verdict import Verdict


@dataclass(frozen=True, slots=True)
class Spread:
    """Median, 95th percentile and maximum, in the figures' own unit."""

    median: float
    p95: float
    max: float


@dataclass(frozen=True, slots=True)
class Series:
    """All rounds of one fault. Spreads are in seconds; None if no round has the figure.

    `lost`, `ghosts` and `duplicates` are numbers of rows in all rounds; None if the rows of a round
    could not be read. `unsound` are the numbers of the rounds that failed (`Verdict.sound`).
    `old_leader_reads` is for how long a replaced leader still answered reads on its own host.
    """

    fault: str
    rounds: int
    write_outage: Spread
    read_outage: Spread | None
    whole: Spread | None
    acknowledged: int
    lost: int | None
    ghosts: int | None
    duplicates: int | None
    timeline_changes: int | None
    unsound: tuple[int, ...]
    old_leader_reads: Spread | None = None
    stale_reads: int | None = None


def by_fault(verdicts: Iterable[Verdict]) -> Mapping[str, Sequence[Verdict]]:
    """The verdicts of each fault, in the order of the faults' first rounds."""
    found: dict[str, list[Verdict]] = {}
    for verdict in verdicts:
        found.setdefault(verdict.fault, []).append(verdict)
    return found


def summarise(verdicts: Sequence[Verdict]) -> Series:
    """The series of one fault's rounds; there is at least one."""
    rows = [verdict.rows for verdict in verdicts]
    old = [verdict.old_leader for verdict in verdicts if verdict.old_leader]
    return Series(
        verdicts[0].fault,
        len(verdicts),
        _spread([verdict.write_outage for verdict in verdicts]) or Spread(0, 0, 0),
        _spread([verdict.read_outage for verdict in verdicts]),
        _spread([verdict.whole for verdict in verdicts]),
        sum(each.acknowledged for each in rows if each),
        _sum(len(each.lost) if each else None for each in rows),
        _sum(len(each.ghosts) if each else None for each in rows),
        _sum(len(each.duplicates) if each else None for each in rows),
        _sum(verdict.timeline_changes for verdict in verdicts),
        tuple(verdict.number for verdict in verdicts if not verdict.sound),
        _spread([each.reads_for for each in old]),
        sum(each.stale_reads for each in old) if old else None,
    )


def _sum(counts: Iterable[int | None]) -> int | None:
    """The sum; None if one of them is not known."""
    each = list(counts)
    return None if None in each else sum(filter(None, each))


def _spread(figures: Iterable[float | None]) -> Spread | None:
    known = [figure for figure in figures if figure is not None]
    if not known:
        return None
    return Spread(statistics.median(known), percentile(known, 95), max(known))


def percentile(figures: Sequence[float], share: float) -> float:
    """The percentile by nearest rank: the smallest figure that `share` percent do not exceed.

    It is always one of the figures: with fewer than twenty, the 95th percentile is the largest.
    Raises `ValueError` without figures.
    """
    if not figures:
        raise ValueError("no figures")
    rank = math.ceil(len(figures) * share / 100)
    return sorted(figures)[max(rank, 1) - 1]
