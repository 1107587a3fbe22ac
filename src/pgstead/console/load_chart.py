"""Draws the load as areas stacked by wait, in the view box of `curves`. Pure."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from datetime import datetime
from itertools import groupby

from pgstead.agent.activity.periods import HOUR, LOCK, MINUTE, ON_CPU
from pgstead.agent.timeline.entries import Entry
from pgstead.clusters.inspection.load import Load, Point, clock, meaning_of
from pgstead.console.curves import HEIGHT, NARROWEST, WIDTH

LAYERS = (ON_CPU, "IO", "LWLock", "IPC", "Client", "Timeout", "other", LOCK)
"""Types of waits, from the bottom up. Each keeps its colour in every range."""

_DAY = 24 * HOUR
_TICK_SECONDS = (*(MINUTE * count for count in (1, 2, 5, 10, 30, 60, 120, 360, 720)), _DAY)
_MOST_TICKS = 7


@dataclass(frozen=True, slots=True)
class Layer:
    name: str
    meaning: str
    path: str


@dataclass(frozen=True, slots=True)
class Band:
    x: float
    width: float
    text: str = ""


@dataclass(frozen=True, slots=True)
class Mark:
    """`at` is in percent of the width."""

    at: float
    text: str
    kind: str = ""


@dataclass(frozen=True, slots=True)
class LoadChart:
    """`top` is the number of sessions at the upper edge.

    No member has samples in the bands that are `unknown`, and some have none in `incomplete` ones.
    """

    top: int
    layers: tuple[Layer, ...]
    unknown: tuple[Band, ...]
    incomplete: tuple[Band, ...]
    peaks: tuple[Band, ...]
    ticks: tuple[Mark, ...]
    events: tuple[Mark, ...]


def load_chart(load: Load, events: Iterable[Entry]) -> LoadChart:
    """An event that began before the range is marked at its start."""
    since = load.since.timestamp()
    seconds = max(1.0, load.until.timestamp() - since)

    def x_of(moment: float) -> float:
        return round(min(WIDTH, WIDTH * (moment - since) / seconds), 1)

    def band(first: float, last: float, text: str = "") -> Band:
        return Band(x_of(first), max(NARROWEST, round(x_of(last) - x_of(first), 1)), text)

    def mark(moment: float, text: str, kind: str = "") -> Mark:
        return Mark(round(100 * (moment - since) / seconds, 2), text, kind)

    unknown: list[Band] = []
    incomplete: list[Band] = []
    for missing, run in groupby(load.curve, lambda point: point.missing):
        points = list(run)
        if missing:
            first = points[0].at.timestamp()
            last = points[-1].at.timestamp() + load.step
            bands = unknown if points[0].sessions is None else incomplete
            bands.append(band(first, last, f"no samples of {', '.join(missing)}"))
    highest = max((sum((point.sessions or {}).values()) for point in load.curve), default=0.0)
    top = 2 ** math.ceil(math.log2(max(2.0, highest)))
    return LoadChart(
        top,
        tuple(_layers(load.curve, load.step, top, x_of)),
        tuple(unknown),
        tuple(incomplete),
        tuple(band(peak.since.timestamp(), peak.until.timestamp()) for peak in load.peaks),
        tuple(mark(*tick) for tick in _ticks(load.since, seconds)),
        tuple(
            mark(max(since, event.at.timestamp()), f"{clock(event.at)} {event.text}", event.kind)
            for event in events
        ),
    )


def layer_of(wait: str) -> str:
    """For a wait, or a type of waits."""
    kind = wait.partition(":")[0]
    return kind if kind in LAYERS else "other"


def _layers(
    curve: Sequence[Point], step: int, top: int, x_of: Callable[[float], float]
) -> Iterator[Layer]:
    """Each is drawn as steps: a slope would show load in a time that had none."""
    below = [0.0] * len(curve)
    for name in LAYERS:
        heights = [
            sum(count for wait, count in (point.sessions or {}).items() if layer_of(wait) == name)
            for point in curve
        ]
        bars = []
        for point, base, height in zip(curve, below, heights, strict=True):
            if height:
                start = point.at.timestamp()
                lower, upper = (HEIGHT * (1 - count / top) for count in (base, base + height))
                bars.append(
                    f"M{x_of(start)} {lower:.1f}V{upper:.1f}H{x_of(start + step)}V{lower:.1f}z"
                )
        if bars:
            yield Layer(name, meaning_of(name), "".join(bars))
        below = [base + height for base, height in zip(below, heights, strict=True)]


def _ticks(since: datetime, seconds: float) -> Iterator[tuple[float, str]]:
    """At round times of this computer's zone, and not so near an edge that they are cut off."""
    days = _DAY * math.ceil(seconds / _DAY / _MOST_TICKS)
    length = next((tick for tick in _TICK_SECONDS if seconds / tick <= _MOST_TICKS), days)
    first = since.timestamp()
    offset = since.astimezone().utcoffset()
    moment = first + -(first + (offset.total_seconds() if offset else 0)) % length
    while moment < first + 0.96 * seconds:
        if moment > first + 0.04 * seconds:
            local = datetime.fromtimestamp(moment).astimezone()
            yield moment, f"{local:%b %d}" if length >= _DAY else f"{local:%H:%M}"
        moment += length
