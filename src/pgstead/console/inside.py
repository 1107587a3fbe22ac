"""What goes on inside a stack's PostgreSQL; it is only asked while a browser shows that page."""

from __future__ import annotations

import re
import time
from collections import deque
from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager
from dataclasses import dataclass, field
from functools import lru_cache
from threading import Lock
from urllib.parse import parse_qsl

from pgstead.agent.activity.periods import HOUR, MINUTE
from pgstead.agent.activity.store import WEEK
from pgstead.agent.timeline.entries import Entry
from pgstead.clusters.inspection.activity import Activity
from pgstead.clusters.inspection.load import Load, Span, span_of
from pgstead.clusters.inspection.queries import Queries
from pgstead.clusters.inspection.tables import Tables
from pgstead.console.curves import PAUSE, Figure
from pgstead.errors import PgsteadError, SpecError, as_pgstead_error
from pgstead.operations.monitoring import inspection
from pgstead.operations.session import Session
from pgstead.operations.status.poller import Slowly
from pgstead.operations.timeline.history import read_timeline

ACTIVITY, QUERIES, TABLES = 2.0, 15.0, 60.0
"""Seconds between two looks at each."""

ROWS = 10

RANGES = {"15 min": 15 * MINUTE, "1 h": HOUR, "6 h": 6 * HOUR, "24 h": 24 * HOUR, "7 d": WEEK}
"""Of the page about the load; they end now."""

_LOAD_PAUSES = (10.0, 60.0)
"""Seconds between two readings of a range: a short one that ends now, and any other."""

_KEPT_RANGES = 8

AVERAGED = 3
"""Over so many looks a rate is taken: sessions report their transactions with a delay."""

KEPT = 900
"""Figures of each server: half an hour."""


@dataclass(frozen=True, slots=True)
class Inside:
    """What is None was not looked at yet. `rates` are transactions a second, by machine."""

    activity: Activity | PgsteadError | None = None
    queries: Queries | PgsteadError | None = None
    tables: Tables | PgsteadError | None = None
    rates: Mapping[str, tuple[Figure, ...]] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class ChosenRange:
    """The `last` so many seconds, or else the time from `since` to `until`."""

    last: int | None = None
    since: int | None = None
    until: int | None = None

    @classmethod
    def from_query(cls, query: str) -> ChosenRange:
        """From the address of a page. Raises `SpecError`."""
        given = dict(parse_qsl(query))
        values = {name: given[name] for name in ("last", "since", "until") if name in given}
        are_numbers = all(re.fullmatch("[0-9]{1,10}", value) for value in values.values())
        if not are_numbers or set(values) not in (set(), {"last"}, {"since", "until"}):
            raise SpecError("the address needs `last`, or `since` and `until`, in seconds")
        return cls(**{name: int(value) for name, value in values.items()} or {"last": HOUR})

    def span(self, now: float) -> Span:
        """Raises `SpecError`."""
        since = self.since if self.last is None else now - self.last
        return span_of(now, since=since, until=self.until)


@dataclass(frozen=True, slots=True)
class Past:
    """The load of a range, None until it is read, and its events, the oldest first."""

    load: Load | PgsteadError | None = None
    events: tuple[Entry, ...] = ()
    missing_events: tuple[str, ...] = ()


class Rates:
    """Transactions a second, from each server's counter."""

    def __init__(self) -> None:
        self._counters: dict[str, deque[tuple[float, int]]] = {}
        self.figures: Mapping[str, tuple[Figure, ...]] = {}

    def notice(self, seen: Activity, now: float) -> None:
        """Add a figure for each server, unless its counter was reset or not read for a while."""
        figures = dict(self.figures)
        for server in seen.servers:
            at, count = server.at.timestamp(), server.transactions
            earlier = self._counters.setdefault(server.machine, deque(maxlen=AVERAGED))
            if earlier and not (0 < at - earlier[-1][0] <= PAUSE and count >= earlier[-1][1]):
                earlier.clear()
            if earlier:
                rate = (count - earlier[0][1]) / (at - earlier[0][0])
                figures[server.machine] = (*figures.get(server.machine, ()), (int(now), rate))
            earlier.append((at, count))
        oldest = now - KEPT * ACTIVITY
        self.figures = {
            machine: tuple(one for one in each if one[0] >= oldest)
            for machine, each in sorted(figures.items())
        }


class Inspector:
    """Polls one stack, through the sessions that `session` opens."""

    def __init__(self, session: Callable[[], AbstractContextManager[Session]]) -> None:
        self._session = session
        self._rates = Rates()
        self._slow = Lock()  # with the sessions' poll, that takes two of three reserved connections
        self._activity = Slowly[Activity | PgsteadError](self._look_at_sessions, ACTIVITY)
        self._queries = Slowly[Queries | PgsteadError](
            lambda: self._in_turn(lambda one: inspection.queries(one, limit=ROWS)), QUERIES
        )
        self._tables = Slowly[Tables | PgsteadError](
            lambda: self._in_turn(lambda one: inspection.tables(one, limit=ROWS)), TABLES
        )
        self._poll_of = lru_cache(_KEPT_RANGES)(self._new_poll)

    def past(self, chosen: ChosenRange) -> Past:
        """What is known of that range; starts its poll if that is due."""
        return self._poll_of(chosen).latest() or Past()

    def _new_poll(self, chosen: ChosenRange) -> Slowly[Past]:
        often, seldom = _LOAD_PAUSES
        is_live = chosen.last is not None and chosen.last <= HOUR
        return Slowly(lambda: self._read_past(chosen), often if is_live else seldom)

    def _read_past(self, chosen: ChosenRange) -> Past:
        load = self._ask(
            lambda session: inspection.load(session, chosen.span(time.time()), limit=ROWS)
        )
        if isinstance(load, PgsteadError):
            return Past(load)
        timeline = self._ask(lambda session: read_timeline(session, load.since, load.until))
        if isinstance(timeline, PgsteadError):
            return Past(load, missing_events=(timeline.message,))
        return Past(load, timeline.entries[::-1], timeline.unasked)

    def latest(self) -> Inside:
        """What is known; starts the polls that are due."""
        return Inside(
            self._activity.latest(),
            self._queries.latest(),
            self._tables.latest(),
            self._rates.figures,
        )

    def soon(self) -> None:
        """Look again: the stack has changed."""
        self._queries.soon()
        self._tables.soon()

    def _look_at_sessions(self) -> Activity | PgsteadError:
        seen = self._ask(inspection.activity)
        if isinstance(seen, Activity):
            self._rates.notice(seen, time.time())
        return seen

    def _in_turn[T](self, ask: Callable[[Session], T]) -> T | PgsteadError:
        with self._slow:
            return self._ask(ask)

    def _ask[T](self, ask: Callable[[Session], T]) -> T | PgsteadError:
        try:
            with self._session() as session:
                return ask(session)
        except Exception as error:  # noqa: BLE001 - the page goes on without
            return as_pgstead_error(error)
