"""Samples that a test or a benchmark makes up, as the sampler would store them."""

from __future__ import annotations

import json
import random
from collections.abc import Mapping
from pathlib import Path

from pgstead.agent.activity.periods import (
    MINUTE,
    SLOT,
    Blocking,
    Period,
    Slot,
    Usage,
    add_counts,
    gauges_of,
    joined_key,
    records_as_json,
    short_key,
    wait_type,
)
from pgstead.agent.activity.report import report
from pgstead.clusters.inspection.load import Load, Span, merged

CLIENT = joined_key("shop", "app", "web")

_WAITS = ("CPU", "IO:DataFileRead", "LWLock:WALWrite", "IPC:SyncRep", "Lock:transactionid")


def slot_of(start: int, sessions: Mapping[tuple[str, str], int], *, primary: bool = True) -> Period:
    """Five samples; `sessions` are the seconds of each statement and wait."""
    period = Period({start: Slot(SLOT, SLOT * primary)})
    for (statement, wait), seconds in sessions.items():
        usage = Usage(seconds, {wait: seconds}, {CLIENT: seconds})
        period.add(Period(waits=usage.waits, clients=usage.clients, statements={statement: usage}))
        add_counts(period.slots[start].waits, {wait_type(wait): seconds})
        add_counts(period.slots[start].statements, {short_key(statement): seconds})
    return period


def crowded_minute(minute: int, chance: random.Random) -> Period:
    """150 of 5,000 long statements, from 500 tenants: more than a row has room for."""
    period = Period(host=gauges_of({"processor": chance.random()}))
    for start in range(minute, minute + MINUTE, SLOT):
        waits = {wait_type(wait): chance.randrange(20, 30) for wait in _WAITS}
        period.slots[start] = Slot(SLOT, SLOT, waits)
    for _ in range(150):
        number = chance.randrange(5000)
        statement = f"select {random.Random(number).randbytes(200).hex()} from orders"
        tenant = f"tenant_{chance.randrange(500)}"
        client = joined_key(tenant, tenant, "web")
        seconds = chance.randrange(1, 20)
        usage = Usage(seconds, {chance.choice(_WAITS): seconds}, {client: seconds}, 9, 10**6, 9)
        period.statements[statement] = usage
        chance.choice(list(period.slots.values())).statements[short_key(statement)] = seconds
        add_counts(period.waits, usage.waits)
        add_counts(period.clients, usage.clients)
        if number % 30 == 0:
            blocking = Blocking(number, minute, minute + 1, 2, 2, 1, {statement: 2})
            period.blockers[joined_key("active", statement, client)] = blocking
    return period


def load_of(span: Span, **files: Path) -> Load:
    """As long afterwards; each file is that of the machine with the argument's name."""
    reports = {
        machine: json.loads(records_as_json(report(str(file), *span, span.step)))
        for machine, file in files.items()
    }
    return merged(span, reports, (), limit=10, now=span.until + 10**6)
