"""report.py FILE SINCE UNTIL STEP: print as JSON what a server's samples say about that time.

The times are whole minutes, in seconds since 1970. `pgstead inspect load` sends this program along.
"""

from __future__ import annotations

import os
import sqlite3
import sys
from collections.abc import Iterable, Iterator
from contextlib import closing
from typing import Any

from pgstead.agent.activity.peaks import Rise, find_rises, usual_levels
from pgstead.agent.activity.periods import (
    HOUR,
    LOCK,
    MINUTE,
    SLOT,
    Period,
    Usage,
    records_as_json,
    wait_type,
)
from pgstead.agent.activity.store import NewerFormat, Store, has_room

MOST_PEAKS, MOST_ENTRIES = 5, 200

LONGEST_IN_DETAIL = 2 * HOUR
"""A longer time is read in slots of a minute."""


def slot_length(seconds: int) -> int:
    """Of the slots in which a time of that length is read."""
    return SLOT if seconds <= LONGEST_IN_DETAIL else MINUTE


def _read(store: Store, since: int, until: int) -> Period:
    read = store.minutes if slot_length(until - since) == SLOT else store.hours
    return read(since, until)


def summary(store: Store, since: int, until: int, step: int) -> dict[str, Any]:
    """The `period` with slots of that `step`, the `gaps` in its samples, and its `peaks`."""
    whole = _read(store, since, until)
    length = slot_length(until - since)
    usual = usual_levels(whole.slots)
    peaks = []
    for rise in find_rises(whole.slots, length, usual)[:MOST_PEAKS]:
        first = rise.since - rise.since % MINUTE
        last = rise.until + -rise.until % MINUTE
        minutes = _read(store, first, last)
        if slot_length(last - first) < length and (exact := find_rises(minutes.slots, SLOT, usual)):
            rise.since = min(part.since for part in exact)
            rise.until = max(part.until for part in exact)
        peaks.append(_peak(rise, minutes, whole))
    return {
        "period": whole.coarser(step, since).trimmed(MOST_ENTRIES),
        "gaps": list(_gaps(whole.slots, length, since, until)),
        "peaks": peaks,
    }


def _gaps(starts: Iterable[int], length: int, since: int, until: int) -> Iterator[tuple[int, int]]:
    position = since
    for start in (*sorted(starts), until):
        if start > position:
            yield position, start
        position = start + length


def _peak(rise: Rise, minutes: Period, whole: Period) -> dict[str, Any]:
    """Its statement is the one whose time in that wait has grown most, not the one with most."""
    kind = max(rise.excess, key=rise.excess.__getitem__)
    inside, overall = (sum(s.samples for s in period.slots.values()) for period in (minutes, whole))

    def seconds_in(usage: Usage) -> int:
        return sum(seconds for wait, seconds in usage.waits.items() if wait_type(wait) == kind)

    def growth(statement: str) -> float:
        seconds = seconds_in(minutes.statements[statement])
        elsewhere = max(0, seconds_in(whole.statements.get(statement, Usage())) - seconds)
        return seconds - elsewhere * inside / max(1, overall - inside)

    waiting = (statement for statement, usage in minutes.statements.items() if seconds_in(usage))
    statement = max(waiting, key=growth, default=None)
    counts = minutes.waits if statement is None else minutes.statements[statement].waits
    waits = (wait for wait in counts if wait_type(wait) == kind)
    slots = [slot for start, slot in minutes.slots.items() if rise.since <= start < rise.until]
    cause = Period(
        waits=minutes.waits,
        statements={} if statement is None else {statement: minutes.statements[statement]},
        blockers={
            key: blocking
            for key, blocking in minutes.blockers.items()
            if kind == LOCK and blocking.first < rise.until and blocking.last >= rise.since
        },
        host=minutes.host,
    )
    return {
        "since": rise.since,
        "until": rise.until,
        "size": rise.size,
        "sessions": sum(sum(slot.waits.values()) for slot in slots)
        / max(1, sum(slot.samples for slot in slots)),
        "wait": max(waits, key=counts.__getitem__, default=kind),
        "cause": cause.trimmed(1),
    }


def report(file: str, since: int, until: int, step: int) -> dict[str, Any]:
    """The summary with `has_room`, or else an `error`."""
    try:
        if not os.path.exists(file):
            is_full = os.path.isdir(os.path.dirname(file)) and not has_room(file)
            return {"error": "its disk is nearly full" if is_full else "it has recorded nothing"}
        with closing(Store(file, writes=False)) as store:
            return {**summary(store, since, until, step), "has_room": has_room(file)}
    except NewerFormat as error:
        return {"error": str(error)}
    except (OSError, sqlite3.Error) as error:
        return {"error": f"{file} cannot be read: {error}"}


if __name__ == "__main__":
    print(records_as_json(report(sys.argv[1], *map(int, sys.argv[2:]))))
