"""What was seen on a server during some time. Periods add up to longer ones. Pure.

There is one sample a second, so a session that a sample has seen counts as one second. The names of
the fields are those in the stored file.
"""

from __future__ import annotations

import json
import zlib
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from heapq import nlargest
from typing import Any, TypeVar

_Entry = TypeVar("_Entry")

SLOT, MINUTE, HOUR = 5, 60, 3600

ON_CPU, LOCK = "CPU", "Lock"
"""The wait of a session that reports none, and the type of the waits that have a blocker."""

SLOT_STATEMENTS = 10
"""Statements that are kept of one slot."""

_DETAILS = 5
"""Waits, clients or victims that are kept of one statement or blocker."""


def joined_key(*names: str) -> str:
    """Several names as one key. No text in PostgreSQL has a zero byte."""
    return "\0".join(names)


def names_in(key: str) -> list[str]:
    return key.split("\0")


def short_key(statement: str) -> str:
    """Stands for a statement in a slot."""
    return f"{zlib.crc32(statement.encode()):x}"


def wait_type(wait: str) -> str:
    """`Lock` for `Lock:relation`."""
    return wait.partition(":")[0]


def add_counts(counts: dict[str, int], more: Mapping[str, int]) -> None:
    for key, count in more.items():
        counts[key] = counts.get(key, 0) + count


def largest(counts: Mapping[str, int], most: int) -> dict[str, int]:
    """The highest counts, in descending order."""
    return _heaviest(counts, most, lambda count: count)


def _heaviest(
    entries: Mapping[str, _Entry], most: int, weight: Callable[[_Entry], float]
) -> dict[str, _Entry]:
    return dict(nlargest(most, entries.items(), key=lambda item: weight(item[1])))


@dataclass
class Slot:
    """A point of the curve: its samples, and those of them that were taken on a primary.

    `waits` are the seconds by type of wait, and `statements` those by `short_key`.
    """

    samples: int = 0
    as_primary: int = 0
    waits: dict[str, int] = field(default_factory=dict)
    statements: dict[str, int] = field(default_factory=dict)

    def add(self, other: Slot) -> None:
        add_counts(self.statements, other.statements)
        self.samples += other.samples
        self.as_primary += other.as_primary
        add_counts(self.waits, other.waits)


def _add_slot(slots: dict[int, Slot], start: int, slot: Slot) -> None:
    """A week has ten thousand, and to copy one is much faster than to add it to an empty one."""
    if start in slots:
        slots[start].add(slot)
    else:
        slots[start] = Slot(slot.samples, slot.as_primary, dict(slot.waits), dict(slot.statements))


@dataclass
class Usage:
    """One statement's seconds by wait and by client, and its totals from pg_stat_statements."""

    seconds: int = 0
    waits: dict[str, int] = field(default_factory=dict)
    clients: dict[str, int] = field(default_factory=dict)
    calls: int = 0
    microseconds: int = 0
    rows: int = 0

    @property
    def weight(self) -> float:
        """Samples may miss a short statement, and the totals lack one that has not ended."""
        return max(self.seconds, self.microseconds / 1e6)

    def add(self, other: Usage) -> None:
        self.seconds += other.seconds
        add_counts(self.waits, other.waits)
        add_counts(self.clients, other.clients)
        self.calls += other.calls
        self.microseconds += other.microseconds
        self.rows += other.rows


@dataclass
class Blocking:
    """Transactions that came to head a queue for a lock with the same client, state and statement.

    So many `transactions` began to block. They were seen there for `seconds`, between `first` and
    `last`; `pid` is the last one's. `later` has those seconds in which they had another state or
    statement, by both. Others have `waited` so many seconds in all: `victims` has those by their
    statement, and `between` by that of a waiting session which alone kept them from a table.
    """

    pid: int
    first: int
    last: int
    seconds: int = 0
    waited: int = 0
    most_waiting: int = 0
    victims: dict[str, int] = field(default_factory=dict)
    transactions: int = 0
    later: dict[str, int] = field(default_factory=dict)
    between: dict[str, int] = field(default_factory=dict)

    def add(self, other: Blocking) -> None:
        if other.last >= self.last:
            self.pid = other.pid
            self.last = other.last
        self.first = min(self.first, other.first)
        self.seconds += other.seconds
        self.waited += other.waited
        self.most_waiting = max(self.most_waiting, other.most_waiting)
        self.transactions += other.transactions
        add_counts(self.victims, other.victims)
        add_counts(self.later, other.later)
        add_counts(self.between, other.between)

    def trimmed(self) -> Blocking:
        parts = (self.victims, self.later, self.between)
        victims, later, between = (largest(part, _DETAILS) for part in parts)
        return replace(self, victims=victims, later=later, between=between)


@dataclass
class Gauge:
    """The readings of one figure."""

    least: float
    most: float
    total: float = 0.0
    readings: int = 0

    def add(self, other: Gauge) -> None:
        self.least = min(self.least, other.least)
        self.most = max(self.most, other.most)
        self.total += other.total
        self.readings += other.readings


def gauges_of(figures: Mapping[str, float]) -> dict[str, Gauge]:
    rounded = {name: round(value, 3) for name, value in figures.items()}
    return {name: Gauge(value, value, value, 1) for name, value in rounded.items()}


@dataclass
class Period:
    """`slots` are by their start, `waits` by `TYPE:EVENT`, and `statements` by their text.

    These keys are joined: a client's of database, role and application; a blocker's of its state,
    its statement and its client; a pooler's figure's of the pooler's machine and the figure's name.
    """

    slots: dict[int, Slot] = field(default_factory=dict)
    waits: dict[str, int] = field(default_factory=dict)
    clients: dict[str, int] = field(default_factory=dict)
    statements: dict[str, Usage] = field(default_factory=dict)
    blockers: dict[str, Blocking] = field(default_factory=dict)
    host: dict[str, Gauge] = field(default_factory=dict)
    poolers: dict[str, Gauge] = field(default_factory=dict)

    def add(self, other: Period) -> None:
        for start, slot in other.slots.items():
            _add_slot(self.slots, start, slot)
        add_counts(self.waits, other.waits)
        add_counts(self.clients, other.clients)
        for statement, usage in other.statements.items():
            if statement not in self.statements:
                self.statements[statement] = Usage()
            self.statements[statement].add(usage)
        for key, blocking in other.blockers.items():
            if key not in self.blockers:
                self.blockers[key] = Blocking(blocking.pid, blocking.first, blocking.last)
            self.blockers[key].add(blocking)
        for gauges, more in ((self.host, other.host), (self.poolers, other.poolers)):
            for name, gauge in more.items():
                gauges.setdefault(name, Gauge(gauge.least, gauge.most)).add(gauge)

    def coarser(self, seconds: int, origin: int = 0) -> Period:
        """The same with slots of that length, one of which starts at `origin`."""
        slots: dict[int, Slot] = {}
        for start, slot in self.slots.items():
            _add_slot(slots, start - (start - origin) % seconds, slot)
        return replace(self, slots=slots)

    def trimmed(self, most: int) -> Period:
        """With only so many statements, clients and blockers. The curve and waits stay exact."""
        statements = _heaviest(self.statements, most, lambda usage: usage.weight)
        blockers = _heaviest(self.blockers, most, lambda blocking: blocking.waited)
        return replace(
            self,
            slots={
                start: replace(
                    slot, statements=largest(slot.statements, min(most, SLOT_STATEMENTS))
                )
                for start, slot in self.slots.items()
            },
            clients=largest(self.clients, most),
            statements={
                statement: replace(
                    usage,
                    waits=largest(usage.waits, _DETAILS),
                    clients=largest(usage.clients, _DETAILS),
                )
                for statement, usage in statements.items()
            },
            blockers={key: blocking.trimmed() for key, blocking in blockers.items()},
        )


def records_as_json(records: object) -> str:
    return json.dumps(records, default=vars, separators=(",", ":"))


def period_from(fields: Mapping[str, Any]) -> Period:
    """The period that `records_as_json` has written."""
    return Period(
        {int(start): Slot(**slot) for start, slot in fields["slots"].items()},
        fields["waits"],
        fields["clients"],
        {statement: Usage(**usage) for statement, usage in fields["statements"].items()},
        {key: Blocking(**blocking) for key, blocking in fields["blockers"].items()},
        {name: Gauge(**gauge) for name, gauge in fields["host"].items()},
        {key: Gauge(**gauge) for key, gauge in fields["poolers"].items()},
    )
