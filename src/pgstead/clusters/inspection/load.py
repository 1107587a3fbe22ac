"""A cluster's load during a time in the past: the samples of its members, put together. Pure."""

from __future__ import annotations

import math
from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any, NamedTuple

from pgstead.agent.activity.literals import whole_texts
from pgstead.agent.activity.periods import (
    HOUR,
    MINUTE,
    SLOT,
    Blocking,
    Period,
    Slot,
    Usage,
    joined_key,
    largest,
    names_in,
    period_from,
)
from pgstead.agent.activity.report import MOST_PEAKS, slot_length
from pgstead.clusters.inspection import texts
from pgstead.clusters.inspection.servers import Unanswered
from pgstead.errors import SpecError
from pgstead.redaction import redact

AROUND = 15 * MINUTE
"""Before and after a moment: nobody remembers exactly when it was slow."""

_MOST_POINTS = 360
_UNWRITTEN = 3 * SLOT
"""The samples of the last seconds are not in the file yet."""

MEANINGS = {
    "CPU": "running, or waiting for a processor",
    "Lock:relation": "a lock on a table or index",
    "Lock:transactionid": "a row that another transaction has changed",
    "Lock:tuple": "a row that another transaction has changed",
    "Lock:advisory": "an advisory lock",
    "Lock": "a lock of another session",
    "LWLock:WALWrite": "another session's write of WAL",
    "LWLock": "a structure in shared memory",
    "IO": "the disk",
    "IPC:SyncRep": "a standby's confirmation of a commit",
    "IPC": "another process of the server",
    "Client": "the client, or the network to it",
    "Timeout:PgSleep": "pg_sleep",
    "Timeout": "a timer",
    "BufferPin": "a page that another session reads",
    "Extension": "an extension, such as a foreign data wrapper",
}
"""Of waits, or else of their types."""


class Span(NamedTuple):
    """Whole minutes, in seconds since 1970."""

    since: int
    until: int

    @property
    def step(self) -> int:
        """The seconds of each point of the curve."""
        slot = slot_length(self.until - self.since)
        return slot * math.ceil((self.until - self.since) / slot / _MOST_POINTS)


def span_of(
    now: float, *, at: float | None = None, since: float | None = None, until: float | None = None
) -> Span:
    """By default an hour, which ends now. Raises `SpecError`."""
    if at is not None and (since is not None or until is not None):
        raise SpecError("--at cannot be given with --since or --until", hint="leave one out")
    if at is not None and at > now:
        raise SpecError(f"{_with_zone(at)} is in the future", hint="name a time in the past")
    if at is not None:
        since = at - AROUND
        until = at + AROUND
    until = now if until is None else min(until, now)
    since = until - HOUR if since is None else since
    if since < 0:
        raise SpecError("that time is before 1970", hint="samples are kept for a week")
    if since >= until:
        raise SpecError(
            f"the range would begin at {_with_zone(since)}, and end at {_with_zone(until)}",
            hint="give --since a time in the past, and before --until",
        )
    return Span(math.floor(since / MINUTE) * MINUTE, math.ceil(until / MINUTE) * MINUTE)


@dataclass(frozen=True, slots=True)
class Wait:
    """`name` is `CPU`, or PostgreSQL's `TYPE:EVENT`. `share` is its part of all seconds."""

    name: str
    meaning: str
    seconds: int
    share: float


@dataclass(frozen=True, slots=True)
class Client:
    database: str
    role: str
    application: str
    seconds: int

    def __str__(self) -> str:
        login = f"{self.role}@{self.database}" if self.role else self.database
        return f"{login} {self.application}".strip()


@dataclass(frozen=True, slots=True)
class SampledStatement:
    """`seconds` and `waits` are from samples; the other figures need pg_stat_statements."""

    statement: str
    seconds: int
    share: float
    waits: Mapping[str, int]
    clients: tuple[Client, ...]
    machines: tuple[str, ...]
    calls: int | None
    mean_seconds: float | None
    rows: int | None

    @property
    def telling_mean(self) -> float | None:
        """None if it would mislead: the wait for a table's lock precedes the time that counts."""
        return None if next(iter(self.waits), "") == "Lock:relation" else self.mean_seconds


@dataclass(frozen=True, slots=True)
class Blocker:
    """A session at the head of a queue for a lock; `statement` is its last one if it was idle.

    It has the state and statement of most of that time, and may have run `other_statements`. Like
    `transactions` are one blocker, with the last one's `pid`. It held others up for
    `client.seconds` between `first` and `last`, and they `waited` so many seconds in all. The
    statements `in_between` waited for it, and kept others from a table by that.
    """

    machine: str
    pid: int
    state: str
    statement: str
    client: Client
    first: datetime
    last: datetime
    waited: int
    most_waiting: int
    victims: tuple[str, ...]
    transactions: int = 1
    other_statements: tuple[str, ...] = ()
    in_between: tuple[str, ...] = ()

    @property
    def who(self) -> str:
        if not self.pid:
            return f"a prepared transaction{f' of {self.client}' if self.client.role else ''}"
        session = f"session {self.pid}"
        if self.transactions > 1:
            session = f"{self.transactions} transactions, the last in {session}"
        return ", ".join(filter(None, (session, self.state, str(self.client))))

    @property
    def statement_label(self) -> str:
        if self.other_statements:
            return "one of its statements"
        return "its last statement" if self.state.startswith("idle") else "its statement"

    @property
    def effect(self) -> str:
        sessions = "1 session" if self.most_waiting == 1 else f"up to {self.most_waiting} sessions"
        in_all = " in all" if self.transactions > 1 else ""
        return f"blocked {sessions} for {texts.duration(self.client.seconds)}{in_all}"


@dataclass(frozen=True, slots=True)
class Peak:
    """A time of unusual load. So many `sessions` took part on average; their `wait` grew most."""

    machine: str
    since: datetime
    until: datetime
    sessions: float
    wait: str
    meaning: str
    statement: SampledStatement | None
    blocker: Blocker | None
    processor: float | None


@dataclass(frozen=True, slots=True)
class Figure:
    """Of readings that are a minute apart."""

    mean: float
    least: float
    most: float


@dataclass(frozen=True, slots=True)
class Gap:
    since: datetime
    until: datetime


@dataclass(frozen=True, slots=True)
class MemberLoad:
    """`sessions` were active on average; None without samples. `gaps` are the times without."""

    machine: str
    sampled_seconds: int
    primary_seconds: int
    sessions: float | None
    host: Mapping[str, Figure]
    gaps: tuple[Gap, ...]


@dataclass(frozen=True, slots=True)
class PoolerQueue:
    """Its clients `waited` so many seconds in all. The others are the highest of its readings."""

    machine: str
    waited: float
    most_waiting: int
    longest_wait: int


@dataclass(frozen=True, slots=True)
class Point:
    """Active sessions by type of wait; None without any samples. `missing` members have none."""

    at: datetime
    sessions: Mapping[str, float] | None
    missing: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Load:
    """What the sessions of all members did. A second is one session in one sample."""

    since: datetime
    until: datetime
    step: int
    peaks: tuple[Peak, ...]
    waits: tuple[Wait, ...]
    statements: tuple[SampledStatement, ...]
    blockers: tuple[Blocker, ...]
    clients: tuple[Client, ...]
    members: tuple[MemberLoad, ...]
    poolers: tuple[PoolerQueue, ...]
    curve: tuple[Point, ...]
    notes: tuple[str, ...] = ()
    unanswered: tuple[Unanswered, ...] = ()

    @property
    def may_have_more_peaks(self) -> bool:
        return len(self.peaks) == MOST_PEAKS

    @property
    def has_samples(self) -> bool:
        return any(member.sampled_seconds for member in self.members)


def merged(
    span: Span,
    reports: Mapping[str, Mapping[str, Any]],
    unanswered: tuple[Unanswered, ...],
    *,
    limit: int,
    now: float,
) -> Load:
    """From the answers of `agent/activity/report.py`, by machine."""
    periods = {machine: period_from(report["period"]) for machine, report in reports.items()}
    _join_cut_statements(periods.values())
    total = Period()
    for period in periods.values():
        total.add(period)
    seconds = sum(total.waits.values())
    statements = sorted(total.statements.items(), key=lambda item: -item[1].weight)[:limit]
    blockers = [
        (machine, key, blocking)
        for machine, period in periods.items()
        for key, blocking in period.blockers.items()
    ]
    blockers.sort(key=lambda entry: -entry[2].waited)
    peaks = [(machine, peak) for machine, report in reports.items() for peak in report["peaks"]]
    highest = sorted(peaks, key=lambda item: -item[1]["rank"])[:MOST_PEAKS]
    written = min(span.until, now - _UNWRITTEN)
    return Load(
        since=_time(span.since),
        until=_time(min(span.until, math.ceil(now))),
        step=span.step,
        peaks=tuple(sorted((_peak(*item) for item in highest), key=lambda peak: peak.since)),
        waits=tuple(
            Wait(texts.printable(wait), meaning_of(wait), count, count / seconds)
            for wait, count in largest(total.waits, limit).items()
        ),
        statements=tuple(_statement(text, usage, seconds, periods) for text, usage in statements),
        blockers=tuple(_blocker(*entry) for entry in blockers[:limit]),
        clients=_clients(largest(total.clients, limit)),
        members=tuple(
            _member(machine, period, _gaps(reports[machine]["gaps"], written, now))
            for machine, period in periods.items()
        ),
        poolers=tuple(_poolers(total)),
        curve=tuple(_curve(span, periods, [left.machine for left in unanswered], written)),
        notes=tuple(_notes(reports)),
        unanswered=unanswered,
    )


def _join_cut_statements(periods: Collection[Period]) -> None:
    wholes = whole_texts({text for period in periods for text in period.statements})
    for period in periods:
        for cut in wholes.keys() & period.statements.keys():
            period.statements.setdefault(wholes[cut], Usage()).add(period.statements.pop(cut))


def _notes(reports: Mapping[str, Mapping[str, Any]]) -> Iterator[str]:
    for machine, report in reports.items():
        if not report["has_room"]:
            yield f"{machine} takes no samples now, since its disk is nearly full"
        if holder := report.get("copied_by"):
            yield (
                f"the samples of {machine} cannot be read; {holder} has a copy of those from its"
                " time as the leader, without the last seconds"
            )


def clock(moment: datetime) -> str:
    """In this computer's zone."""
    return f"{moment.astimezone():%Y-%m-%d %H:%M:%S}"


def _with_zone(seconds: float) -> str:
    return f"{_time(seconds).astimezone():%Y-%m-%d %H:%M:%S %Z}"


def meaning_of(wait: str) -> str:
    return MEANINGS.get(wait) or MEANINGS.get(wait.partition(":")[0], "")


def _time(seconds: float) -> datetime:
    return datetime.fromtimestamp(seconds, UTC)


def _text(statement: str) -> str:
    return texts.printable(redact(statement))


def _clients(counts: Mapping[str, int]) -> tuple[Client, ...]:
    return tuple(_client(names_in(key), seconds) for key, seconds in counts.items())


def _client(names: Iterable[str], seconds: int) -> Client:
    database, role, application = map(texts.printable, names)
    return Client(database, role, redact(application), seconds)


def _statement(
    text: str, usage: Usage, all_seconds: int, periods: Mapping[str, Period]
) -> SampledStatement:
    waits = largest(usage.waits, len(usage.waits))
    return SampledStatement(
        _text(text),
        usage.seconds,
        usage.seconds / all_seconds if all_seconds else 0.0,
        {texts.printable(wait): seconds for wait, seconds in waits.items()},
        _clients(largest(usage.clients, len(usage.clients))),
        tuple(machine for machine, period in periods.items() if text in period.statements),
        usage.calls or None,
        usage.microseconds / 1e6 / usage.calls if usage.calls else None,
        usage.rows if usage.calls else None,
    )


def _blocker(machine: str, key: str, blocking: Blocking) -> Blocker:
    state, statement, *client = names_in(key)
    at_first = blocking.seconds - sum(blocking.later.values())
    seconds = {joined_key(state, statement): at_first, **blocking.later}
    (state, statement), *rest = map(names_in, largest(seconds, len(seconds)))
    others = dict.fromkeys(other for _, other in rest if other != statement)
    return Blocker(
        machine,
        blocking.pid,
        texts.printable(state),
        _text(statement),
        _client(client, blocking.seconds),
        _time(blocking.first),
        _time(blocking.last + 1),
        blocking.waited,
        blocking.most_waiting,
        tuple(map(_text, blocking.victims)),
        max(1, blocking.transactions),
        tuple(map(_text, others)),
        tuple(map(_text, blocking.between)),
    )


def _peak(machine: str, peak: Mapping[str, Any]) -> Peak:
    cause = period_from(peak["cause"])
    seconds = sum(cause.waits.values())
    statements = (_statement(*item, seconds, {machine: cause}) for item in cause.statements.items())
    return Peak(
        machine,
        _time(peak["since"]),
        _time(peak["until"]),
        peak["sessions"],
        texts.printable(peak["wait"]),
        meaning_of(peak["wait"]),
        next(statements, None),
        next((_blocker(machine, *item) for item in cause.blockers.items()), None),
        cause.host["processor"].most if "processor" in cause.host else None,
    )


def _gaps(gaps: Iterable[tuple[int, int]], written: float, now: float) -> tuple[Gap, ...]:
    return tuple(
        Gap(_time(since), _time(min(until, math.ceil(now))))
        for since, until in gaps
        if since < written
    )


def _member(machine: str, period: Period, gaps: tuple[Gap, ...]) -> MemberLoad:
    whole = Slot()
    for slot in period.slots.values():
        whole.add(slot)
    return MemberLoad(
        machine,
        whole.samples,
        whole.as_primary,
        sum(whole.waits.values()) / whole.samples if whole.samples else None,
        {
            name: Figure(gauge.total / gauge.readings, gauge.least, gauge.most)
            for name, gauge in period.host.items()
        },
        gaps,
    )


def _poolers(total: Period) -> Iterator[PoolerQueue]:
    gauges = {tuple(names_in(key)): gauge for key, gauge in total.poolers.items()}
    for machine in sorted({names[0] for names in gauges}):
        waited = gauges.get((machine, "waited"))
        yield PoolerQueue(
            machine,
            waited.total if waited else 0.0,
            int(gauges[machine, "waiting"].most),
            int(gauges[machine, "longest_wait"].most),
        )


def _curve(
    span: Span, periods: Mapping[str, Period], unanswered: list[str], written: float
) -> Iterator[Point]:
    for start in range(span.since, span.until, span.step):
        slots = {machine: period.slots.get(start) for machine, period in periods.items()}
        missing = [machine for machine, slot in slots.items() if slot is None]
        if missing and start >= written:
            return
        sessions: dict[str, float] = {}
        for slot in filter(None, slots.values()):
            for wait, seconds in slot.waits.items():
                sessions[wait] = round(sessions.get(wait, 0.0) + seconds / slot.samples, 3)
        is_sampled = len(missing) < len(slots)
        yield Point(_time(start), sessions if is_sampled else None, (*missing, *unanswered))
