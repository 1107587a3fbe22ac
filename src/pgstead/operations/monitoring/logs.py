"""Print logs: that of one service as it is, several merged by time."""

from __future__ import annotations

import heapq
import json
import queue
import re
import threading
import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from operator import itemgetter
from pathlib import Path

from pgstead.errors import PgsteadError, SpecError
from pgstead.membership import AGENT
from pgstead.modules.agent.upkeep import FORMER_SERVICES
from pgstead.operations.session import Session, open_session
from pgstead.parallel import side_by_side
from pgstead.reach.base import Reach
from pgstead.redaction import redact

Tell = Callable[[str], None]
"""Tells the user why a log cannot be read."""

LINES = 100
"""How many lines are shown if neither a number nor a moment is given."""

ROUTINE = re.compile(
    r"INFO: (no action\.|deleted a simple token) |WARN: (ignoring common name|invalid auth)"
    r"|\S+:\d+ \[\d\d/[A-Z][a-z]{2}/\d{4}:"
)
"""How lines begin that say nothing new: Patroni's while nothing happens, etcd's of
each login by password, and HAProxy's of each connection."""

TOKEN = re.compile(r"""(\btoken"?[=:]\s*"?)[^"\s]+""")
"""The token of an etcd login, which etcd writes to its log."""

TWICE = re.compile(r"\[WARNING\] +\(\d+\) : (Server|Health check for server) ")
"""How HAProxy's warnings begin that its next line repeats, with the time."""

SEARCHED, MOST = 10_000, 200_000
"""How many lines of each log are read at most: to search in them, and since a given moment."""

FIRST, HELD = 2.0, 1.2
"""Seconds for which new lines are held back, so that those of other machines, which are looked at
once a second, come in order. At first machines have to be logged in to."""

AGAIN = 5.0
"""Seconds until a machine whose log could not be followed is asked again."""


@dataclass(frozen=True, slots=True)
class Wanted:
    """Which lines: the last `lines` between `since` and `until`, in which `pattern` is found.

    Without a pattern and `routine`, those are left out that would hide all others.
    """

    lines: int | None = None
    since: float | None = None
    pattern: re.Pattern[str] | None = None
    routine: bool = False
    until: float | None = None

    def __post_init__(self) -> None:
        if self.since is not None and self.until is not None and self.until < self.since:
            raise SpecError("the range ends before it begins", hint="swap --since and --until")

    @property
    def read(self) -> int:
        """How many lines of each log to read."""
        return max(SEARCHED, self.shown) if self.since is None else MOST

    @property
    def shown(self) -> int:
        if self.lines is not None:
            return min(self.lines, 2**31 - 1)  # the most that journalctl takes
        return LINES if self.since is None else MOST

    def has(self, line: Line) -> bool:
        """Whether the line passes the filters."""
        if self.since is not None and line.at < self.since:
            return False
        if self.until is not None and line.at > self.until:
            return False
        if self.pattern is not None:
            return self.pattern.search(line.raw) is not None
        return self.routine or ROUTINE.match(line.text) is None

    def last(self, lines: Sequence[Line]) -> Sequence[Line]:
        """As many of these lines as are to be shown."""
        return lines[max(len(lines) - self.shown, 0) :]


def searched(text: str) -> re.Pattern[str]:
    """The compiled search pattern. Raises `SpecError` if it is not a regular expression."""
    try:
        return re.compile(text)
    except re.error as error:
        raise SpecError(
            f"{text!r} is not a regular expression: {error}",
            hint="put a backslash before characters such as ( [ * + ?",
        ) from None


@dataclass(frozen=True, slots=True)
class Line:
    """A line of a log, as it was written (`raw`) and without its time, in seconds since 1970."""

    at: float
    raw: str
    text: str
    source: str = ""


@dataclass(frozen=True, slots=True)
class Source:
    """The log of a service. `reach` gives a new way into its machine."""

    name: str
    service: str
    reach: Callable[[], Reach]

    def read(self, wanted: Wanted) -> list[Line]:
        """The lines that it has now. Raises `PlatformError`."""
        lines = self.reach().logs(
            self.service, lines=wanted.read, since=wanted.since, until=wanted.until
        )
        return list(stamped(lines, self.name, first=self.service == "haproxy"))


def logs(
    file: Path,
    machine: str | None,
    service: str | None,
    *,
    follow: bool = False,
    lines: int | None = None,
    wanted: Wanted = Wanted(),
    tell: Tell = lambda _: None,
) -> Iterator[str]:
    """The wanted lines of a service, a machine or all machines; with `follow`, also new ones.

    With `lines`, the result is that many last lines of each service, one service after the other,
    neither merged nor filtered; `wanted` has no effect then. `tell` gets the reason if one of
    several merged logs cannot be read. Raises `SpecError` for an unknown machine or service,
    `StateError` if the stack is not up.
    """
    if follow and wanted.until is not None:
        raise SpecError("give one of --follow and --until")
    with open_session(file) as session:
        session.use_running()
        sources = sources_of(session, machine, service)
        alone = len(sources) == 1
        if lines is not None:
            found = _unmerged(sources, lines, follow=follow)
        elif alone and (wanted.since, wanted.until, wanted.pattern) == (None, None, None):
            found = _unmerged(sources, wanted.shown, follow=follow)
        else:
            search = _followed if follow else _merged
            merged = search(sources, replace(wanted, routine=alone), tell)
            found = (line.raw for line in merged) if alone else map(formatter(sources), merged)
        for line in found:
            yield harmless(redact(line))


def sources_of(
    session: Session, machine: str | None = None, service: str | None = None
) -> tuple[Source, ...]:
    """The logs of a service, a machine or all machines. Raises `SpecError` for an unknown one."""
    found: list[Source] = []
    for one in session.machines if machine is None else (session.machine(machine),):
        names = [each.name for each in one.software.services if not each.guest_only]
        asked = service
        if AGENT in names:
            names = _before_agent(session, one.name, names)
            asked = AGENT if service in FORMER_SERVICES and service not in names else service
        if asked and asked not in names:
            hint = f"it has {', '.join(names)}"
            if asked.lower().startswith("postgres") and "patroni" in names:
                hint += "; PostgreSQL writes to the log of patroni"
            raise SpecError(f"{one.name} has no service {service}", hint=hint)
        for name in [asked] if asked else names:
            label = one.name if len(names) == 1 else f"{one.name}/{name}"
            found.append(Source(label, name, _Ways(session, one.name)))
    return tuple(found)


def _before_agent(session: Session, machine: str, names: list[str]) -> list[str]:
    """Its services, with those that it still has in the agent's place until the next `up`."""
    record = session.state.recorded().get(f"machine.{machine}")
    former = [one for one in FORMER_SERVICES if record and f"service:{one}" in record.values]
    if record is None or not former or f"service:{AGENT}" in record.values:
        return names
    return [*(one for one in names if one != AGENT), *former]


@dataclass(slots=True)
class _Ways:
    """Ways into a machine: at first the session's, later new ones.

    A platform does not ask a host again that was down once.
    """

    session: Session
    machine: str
    _asked: bool = field(default=False, init=False)

    def __call__(self) -> Reach:
        platform = self.session.new_platform() if self._asked else self.session.platform
        self._asked = True
        return platform.reach(self.machine)


def _unmerged(sources: Sequence[Source], lines: int, *, follow: bool) -> Iterator[str]:
    if follow and len(sources) > 1:
        names = ", ".join(source.name for source in sources)
        raise SpecError("only one service can be followed with `lines`", hint=f"one of {names}")
    for source in sources:
        yield from source.reach().logs(source.service, follow=follow, lines=lines)


def _merged(sources: Sequence[Source], wanted: Wanted, tell: Tell) -> Iterator[Line]:
    """The wanted lines that are there, by their time. Raises `PlatformError` if all logs fail."""
    failures: dict[str, PgsteadError] = {}

    def read(source: Source) -> list[Line]:
        try:
            return source.read(wanted)
        except PgsteadError as error:
            failures[source.name] = error
            return []

    lines = [line for found in side_by_side(read, sources) for line in found if wanted.has(line)]
    if len(failures) == len(sources):
        raise next(iter(failures.values()))
    for name, error in failures.items():
        tell(f"{name}: {error.message}")
    yield from wanted.last(sorted(lines, key=lambda line: line.at))


def _followed(sources: Sequence[Source], wanted: Wanted, tell: Tell) -> Iterator[Line]:
    """The wanted lines by their time, then new ones, each delayed briefly to keep the order."""
    arrived: queue.SimpleQueue[Line] = queue.SimpleQueue()
    for source in sources:
        words = (source, wanted, arrived.put, tell)
        threading.Thread(target=_push, args=words, daemon=True).start()
    held = Held(wanted, time.monotonic() + FIRST)
    while True:
        with suppress(queue.Empty):
            held.add(arrived.get(timeout=0.1), time.monotonic())
        yield from held.due(time.monotonic())


def _push(source: Source, wanted: Wanted, put: Callable[[Line], None], tell: Tell) -> None:
    """Put all wanted lines for ever, also after its machine was away."""
    last = wanted.since
    while True:
        try:
            lines = source.reach().logs(source.service, follow=True, lines=wanted.read, since=last)
            for line in stamped(lines, source.name):
                new = (last is None or line.at >= last) and not TWICE.match(line.text)
                if new and wanted.has(line):
                    put(line)
                last = max(line.at, last or 0.0)
        except PgsteadError as error:
            tell(f"{source.name}: {error.message}; trying again every {AGAIN:.0f} s")
        time.sleep(AGAIN)  # a thread of its own, which ends with the process


@dataclass(slots=True)
class Held:
    """Lines that wait for earlier ones of other machines.

    Until `begin`, all are held, and then as many of them are due as are `wanted`.
    """

    wanted: Wanted
    begin: float
    _waiting: list[tuple[float, int, Line]] = field(default_factory=list)
    _arrivals: deque[tuple[float, float]] = field(default_factory=deque)
    _count: int = 0

    def add(self, line: Line, now: float) -> None:
        """Hold a line that has arrived."""
        self._count += 1
        heapq.heappush(self._waiting, (line.at, self._count, line))
        self._arrivals.append((now, line.at))

    def due(self, now: float) -> Iterator[Line]:
        """Lines that have waited long enough, and those from before them."""
        if now < self.begin:
            return
        if self.begin:
            self.begin = 0.0
            self._arrivals.clear()
            first = [line for *_, line in sorted(self._waiting, key=itemgetter(0, 1))]
            self._waiting.clear()
            yield from self.wanted.last(first)
            return
        until = float("-inf")
        while self._arrivals and self._arrivals[0][0] <= now - HELD:
            until = max(until, self._arrivals.popleft()[1])
        while self._waiting and self._waiting[0][0] <= until:
            yield heapq.heappop(self._waiting)[2]


def formatter(sources: Sequence[Source]) -> Callable[[Line], str]:
    """Gives a line with its local time and its source, in columns."""
    width = max(len(source.name) for source in sources)

    def show(line: Line) -> str:
        at = datetime.fromtimestamp(line.at, UTC).astimezone()
        when = at.isoformat(" ", "milliseconds")[:23] if line.at else "-" * 23
        return f"{when} {line.source:{width}} {line.text}"

    return show


_CONTROL = {number: f"\\x{number:02x}" for number in {*range(32), *range(127, 160)} - {ord("\t")}}


def harmless(line: str) -> str:
    """The line without tokens, and without characters that a terminal would obey."""
    return TOKEN.sub(r"\1***", line).translate(_CONTROL)


_TIME = re.compile(
    r"(\d{4}-\d\d-\d\d[T ]\d\d:\d\d:\d\d(?:[.,]\d{1,6})?)\d*"
    r" ?(Z\b|[+-]\d\d(?::?\d\d)?\b|[A-Z]{2,5}(?= \[))?\s*"
)
_JOURNAL = re.compile(r"\S+ [^\s\[]+(?:\[\d+\])?: ")
"""Host, program and process, which a journal writes between its time and the text."""


def stamped(lines: Iterable[str], source: str = "", *, first: bool = False) -> Iterator[Line]:
    """The lines with their times; one without a time belongs to the line before it.

    With `first`, it belongs to the one after it, and is left out if that says the same: HAProxy
    writes each warning twice, and the time only into the second one.
    """
    last, early = 0.0, list[tuple[str, str]]()
    for raw in lines:
        at, text = _split(raw)
        if (at is None and not last) or (first and (at is None or text.startswith("["))):
            early.append((raw, text))
            continue
        last = last if at is None else at
        for one, words in early:
            if not (first and text and words.endswith(text)):
                yield Line(last, one, words, source)
        early.clear()
        yield Line(last, raw, text, source)
    yield from (Line(last, one, words, source) for one, words in early)


def _split(raw: str) -> tuple[float | None, str]:
    """The time of a line, and the rest of it."""
    if raw.startswith("{"):
        return _etcd(raw)
    found = _TIME.match(raw)
    if found is None:
        return None, raw
    moment, zone = found[1], found[2] or ""
    zone = "Z" if zone in ("UTC", "GMT") else "" if zone.isalpha() and zone != "Z" else zone
    try:
        at = datetime.fromisoformat(moment + zone).timestamp()
    except ValueError:  # such as the 31st of February
        return None, raw
    text = raw[found.end() :]
    if "T" in moment and (journal := _JOURNAL.match(text)):
        text = text[journal.end() :]
        return at, _split(text)[1]
    return at, text


def _etcd(raw: str) -> tuple[float | None, str]:
    """A line of etcd, which is JSON, in words."""
    try:
        said = json.loads(raw)
        at = datetime.fromisoformat(said.pop("ts")).timestamp()
        text = f"{said.pop('level').upper()}: {said.pop('msg')}"
    except ValueError, KeyError, TypeError, AttributeError:
        return None, raw
    said.pop("caller", None)
    return at, " ".join([text, *(f"{key}={value}" for key, value in said.items())])
