"""A stack's history since the console was opened: replication lag and write outages."""

from __future__ import annotations

import math
import threading
from collections import deque
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import datetime, timedelta
from functools import reduce
from itertools import groupby

from pgstead.agent.timeline.entries import Entry
from pgstead.errors import StateError
from pgstead.operations.common.results import STANDBY_LEADER, Status
from pgstead.operations.status.poller import Look

POINTS = 1000
"""With more points, one for each second, neighbours are joined: no curve shows that many."""

GAP = 10.0
"""Seconds between two looks after which nothing is concluded from them."""

LONG = 1.0
"""A write that takes so many seconds counts as an outage."""

SOON = 10.0
"""Seconds after an outage in which a look shows who leads instead."""

BALANCER = "load balancer"
WRITERS = ("leader", "standalone", STANDBY_LEADER)


@dataclass(frozen=True, slots=True)
class Point:
    """From second `at` on: each standby's most lag in bytes, and the slowest write in seconds."""

    at: int
    lags: Mapping[str, int] = field(default_factory=dict)
    latency: float | None = None

    def joined(self, later: Point) -> Point:
        """One point for both: the highest figures count."""
        lags = {
            name: max(self.lags.get(name, 0), later.lags.get(name, 0))
            for name in {**self.lags, **later.lags}
        }
        known = (one for one in (self.latency, later.latency) if one is not None)
        return Point(self.at, lags, max(known, default=None))


@dataclass(frozen=True, slots=True)
class Outage:
    """A time without writes; `seconds` is None while it lasts.

    It was `measured` by writing, or else concluded from who led when. `during` is the command that
    was changing the stack, `why` what the last attempt to write was told, and `leaders` who led
    before and after, if that changed. A change of leader whose length nobody saw `is_unseen`.
    """

    began: datetime
    seconds: float | None = None
    measured: bool = False
    during: str = ""
    why: str = ""
    leaders: tuple[str, str] | None = None
    is_unseen: bool = False


@dataclass(frozen=True, slots=True)
class _Succession:
    """A machine was seen to lead in place of another; `after` is the look before."""

    at: datetime
    leaders: tuple[str, str]
    after: datetime


def leader(status: Status) -> str:
    """The machine that takes writes, or that follows another site; empty if none does."""
    return next((one.machine for one in status.members if one.role in WRITERS and one.healthy), "")


def takes_writes(status: Status) -> bool:
    """Whether a leader confirms writes, and a load balancer leads to it.

    For a moment, HAProxy may also count a former leader or a new member: writes go on meanwhile.
    """
    balancers = [one for one in status.members if one.role == BALANCER]
    reached = not balancers or any(one.healthy or one.primaries > 1 for one in balancers)
    return bool(leader(status)) and not status.writes_wait and reached


class Record:
    """Gets every look from the thread that looks, and every write from the one that writes."""

    def __init__(self) -> None:
        self._guard = threading.Lock()
        self._points: list[Point] = []
        self._outages: deque[Outage] = deque(maxlen=100)
        self._successions: deque[_Succession] = deque(maxlen=100)
        self._changes: Sequence[Entry] = ()
        self._last: Look | None = None
        self._leader = ""
        self._measures = False
        self._worked = False  # a cluster that is being made has no outage

    def notice(self, look: Look) -> None:
        """Take a look into the record."""
        if isinstance(look.error, StateError):
            self._begin_anew()
        if look.status is None:
            return
        with self._guard:
            lags = {one.machine: one.lag for one in look.status.members if one.lag is not None}
            self._add(Point(int(look.at.timestamp()), lags))
            now = leader(look.status)
            if now and self._leader and now != self._leader:
                before = self._last.at if self._last else look.at
                self._successions.append(_Succession(look.at, (self._leader, now), before))
            self._leader = now or self._leader
            # A site that follows takes no writes on purpose: an outage ends there, and none begins.
            works, follows = takes_writes(look.status), look.status.follows
            self._worked = (self._worked or works) and not follows
            if follows and (lasting := self._lasting()):
                seconds = (look.at - lasting.began).total_seconds()
                self._outages[-1] = replace(lasting, seconds=seconds)
            if not self._measures:
                self._conclude(look, works=works)
            self._last = look

    def learn(self, changes: Iterable[Entry]) -> None:
        """Take in the timeline's changes of leader: the agents also see what no look does."""
        with self._guard:
            self._changes = tuple(changes)

    def _begin_anew(self) -> None:
        """The stack is not up: a cluster that is made now does not continue the former one."""
        with self._guard:
            if self._lasting():
                self._outages.pop()
            self._leader, self._worked = "", False

    def _conclude(self, look: Look, *, works: bool) -> None:
        """Without a measurement, an outage begins and ends in the middle between two looks."""
        lasting = self._lasting()
        if self._last is None or (look.at - self._last.at).total_seconds() > GAP:
            if lasting:
                self._outages.pop()  # nobody has seen its end
            return
        middle = self._last.at + (look.at - self._last.at) / 2
        if works and lasting:
            self._outages[-1] = replace(lasting, seconds=(middle - lasting.began).total_seconds())
        elif not works and not lasting and self._worked:
            self._outages.append(Outage(middle, during=self._command(look)))

    def _lasting(self) -> Outage | None:
        """The outage that has not ended yet."""
        last = self._outages[-1] if self._outages else None
        return last if last and last.seconds is None else None

    def _command(self, look: Look | None) -> str:
        return look.changing.command if look and look.changing else ""

    def wrote(self, began: datetime, ended: datetime) -> None:
        """Take a write into the record: when it was first tried, and when it was confirmed."""
        seconds = (ended - began).total_seconds()
        with self._guard:
            self._measures = True
            self._add(Point(int(ended.timestamp()), {}, seconds))
            if lasting := self._lasting():
                seconds = (ended - lasting.began).total_seconds()
                self._outages[-1] = replace(lasting, seconds=seconds)
            elif seconds >= LONG:
                self._outages.append(Outage(began, seconds, True, self._command(self._last)))

    def cannot_write(self, began: datetime, why: str) -> None:
        """A write that was first tried at that moment is not confirmed yet."""
        with self._guard:
            self._measures = True
            if lasting := self._lasting():
                self._outages[-1] = replace(lasting, why=why)
            elif self._worked:
                self._outages.append(Outage(began, None, True, self._command(self._last), why))

    def _add(self, new: Point) -> None:
        if self._points and self._points[-1].at >= new.at:
            self._points[-1] = self._points[-1].joined(new)
            return
        if len(self._points) >= POINTS:
            # Powers of two, so that each span holds whole spans of the times before.
            span = 2 ** (2 * (new.at - self._points[0].at) // POINTS).bit_length()
            groups = groupby(self._points, lambda one: one.at // span)
            self._points = [reduce(Point.joined, group) for _, group in groups]
        self._points.append(new)

    @property
    def points(self) -> Sequence[Point]:
        """Since the console was opened, the oldest first."""
        with self._guard:
            return tuple(self._points)

    @property
    def outages(self) -> Sequence[Outage]:
        """The newest first. Every change of leader has one."""
        with self._guard:
            outages = list(self._outages)
            unmatched = list(self._successions)
            for change in self._changes:
                leaders = (change.former, change.leader)
                seen = [each for each in unmatched if _is_same(each, leaders, change.at)]
                unmatched = [each for each in unmatched if each not in seen[:1]]
                began = change.at - timedelta(seconds=change.outage or 0)
                outage = Outage(began, change.outage or 0.0, during=change.command, leaders=leaders)
                _include(outages, replace(outage, is_unseen=change.outage is None), change.at)
            for each in unmatched:
                outage = Outage(each.at, 0.0, leaders=each.leaders, is_unseen=True)
                _include(outages, outage, each.at)
            return tuple(sorted(outages, key=lambda outage: outage.began, reverse=True))

    @property
    def succeeded(self) -> datetime | None:
        """When another machine was last seen to take over."""
        with self._guard:
            return self._successions[-1].at if self._successions else None


def _is_same(seen: _Succession, leaders: tuple[str, str], at: datetime) -> bool:
    margin = timedelta(seconds=SOON)
    return seen.leaders == leaders and seen.after - margin <= at <= seen.at + margin


def _include(outages: list[Outage], change: Outage, at: datetime) -> None:
    """Name the leaders in the outage that was seen at that time, or else add the change."""
    for index, outage in reversed(list(enumerate(outages))):
        since = (at - outage.began).total_seconds()
        is_then = -LONG <= since <= (math.inf if outage.seconds is None else outage.seconds + SOON)
        if is_then and not outage.leaders:
            outages[index] = replace(outage, leaders=change.leaders)
            return
    outages.append(change)
