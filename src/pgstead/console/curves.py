"""Draws lag, latency and rates over time: coordinates in the units of an SVG's view box. Pure."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass

from pgstead.agent.common.units import format_size
from pgstead.console.record import LONG, Outage, Point

WIDTH, HEIGHT = 600.0, 100.0
STEPS = 200
"""Maximum number of points on a curve; each shows the highest value of its interval."""

SHORTEST = 60
"""Seconds that the axis shows at least."""

PAUSE = 15
"""Seconds without a look after which a line is interrupted."""

PRESENT = 2
"""Seconds for which a figure is the present one."""

NARROWEST = 3.0
"""A short outage is drawn so wide, to be seen."""

LEAST_LAG, LEAST_LATENCY, LEAST_RATE = 1024.0**2, 0.05, 10.0
"""The axis goes up to at least so much, so that what is harmless looks harmless."""


Figure = tuple[int, float]
"""A second, and a value."""


@dataclass(frozen=True, slots=True)
class Line:
    """A line: its name, its present and highest figure in words, if any, and its path."""

    name: str
    last: str
    most: str
    path: str


@dataclass(frozen=True, slots=True)
class Curve:
    """Lines over the same time, which began so many seconds ago; `top` is the axis' end.

    `outages` are begin and width of each time without writes.
    """

    lines: tuple[Line, ...]
    top: str
    seconds: int
    outages: tuple[tuple[float, float], ...] = ()


def lag(
    points: Sequence[Point], outages: Iterable[Outage] = (), servers: Iterable[str] = ()
) -> Curve:
    """The lag of each standby. All `servers` have a line, so that each keeps its colour."""
    figures: dict[str, list[Figure]] = {name: [] for name in servers}
    for point in points:
        for name, value in point.lags.items():
            figures.setdefault(name, []).append((point.at, float(value)))
    return _curve(_span(points), dict(sorted(figures.items())), LEAST_LAG, format_size, outages)


def latency(points: Sequence[Point], outages: Iterable[Outage] = ()) -> Curve:
    """How long a write took, other than in an outage."""
    known = ((point.at, point.latency) for point in points)
    found = [(at, value) for at, value in known if value is not None and value < LONG]
    figures = {"a write": found} if found else {}
    return _curve(_span(points), figures, LEAST_LATENCY, milliseconds, outages)


def rates(figures: Mapping[str, Sequence[Figure]]) -> Curve:
    """Transactions a second on each server."""
    times = [at for one in figures.values() for at, _ in one]
    span = (min(times), max(times)) if times else None
    return _curve(span, figures, LEAST_RATE, "{:,.0f}".format, ())


def _span(points: Sequence[Point]) -> tuple[int, int] | None:
    return (points[0].at, points[-1].at) if points else None


def milliseconds(value: float) -> str:
    """Seconds in words."""
    return f"{value * 1000:.0f} ms" if value < 1 else f"{value:.1f} s"


def _curve(
    span: tuple[int, int] | None,
    figures: Mapping[str, Sequence[Figure]],
    least: float,
    words: Callable[[float], str],
    outages: Iterable[Outage],
) -> Curve:
    if span is None:
        return Curve((), words(least), SHORTEST)
    first, last = span
    seconds = max(SHORTEST, last - first)
    top = max((value for one in figures.values() for _, value in one), default=0.0)
    top = _round_up(max(top, least), least)
    lines = (
        Line(
            name,
            words(found[-1][1]) if found and last - found[-1][0] <= PRESENT else "",
            words(max(value for _, value in found)) if found else "",
            _path(found, last - seconds, seconds, top),
        )
        for name, found in figures.items()
    )
    bands = (_band(one, last, seconds) for one in outages)
    return Curve(tuple(lines), words(top), seconds, tuple(one for one in bands if one[0] >= 0))


def _band(outage: Outage, last: int, seconds: int) -> tuple[float, float]:
    """Where an outage begins, negative before the axis does, and how wide it is."""
    scale = WIDTH / seconds
    begin = outage.began.timestamp()
    length = last - begin if outage.seconds is None else outage.seconds
    return round((begin - last + seconds) * scale, 1), round(max(NARROWEST, length * scale), 1)


def _round_up(value: float, least: float) -> float:
    """The next of `least`, twice, four times it and so on: an axis that seldom changes."""
    while least < value:
        least *= 2
    return least


def _path(figures: Sequence[Figure], begin: int, seconds: int, top: float) -> str:
    width = max(1, seconds // STEPS)
    places: dict[int, float] = {}
    for at, value in figures:
        place = at // width * width
        places[place] = max(places.get(place, 0.0), value)
    drawn, before = [], None
    for at, value in places.items():
        x = max(0.0, WIDTH * (at - begin) / seconds)
        y = HEIGHT * (1 - value / top)
        joined = before is not None and at - before <= max(PAUSE, 2 * width)
        drawn.append(f"{'L' if joined else 'M'}{x:.0f} {y:.1f}")
        before = at
    return " ".join(drawn)
