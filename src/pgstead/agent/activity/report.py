"""report.py FILE SINCE UNTIL STEP: print as JSON what a server's samples say about that time.

The times are whole minutes, in seconds since 1970. `pgstead inspect load` sends this program along.
"""

from __future__ import annotations

import gc
import os
import sqlite3
import sys
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing
from dataclasses import replace
from functools import cache, partial
from itertools import islice
from typing import Any

from pgstead.agent.activity.peaks import Rise, parts_of, ranked_rises
from pgstead.agent.activity.periods import (
    HOUR,
    LOCK,
    MINUTE,
    ON_CPU,
    SLOT,
    Period,
    Slot,
    largest,
    records_as_json,
    short_key,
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
    curve = {
        start: Slot(slot.samples, slot.as_primary, slot.waits)
        for start, slot in whole.slots.items()
    }
    return {
        "period": replace(whole, slots=curve).coarser(step, since).trimmed(MOST_ENTRIES),
        "gaps": list(_gaps(whole.slots, length, since, until)),
        "peaks": list(islice(_peaks(store, whole, length), MOST_PEAKS)),
    }


def _gaps(starts: Iterable[int], length: int, since: int, until: int) -> Iterator[tuple[int, int]]:
    position = since
    for start in (*sorted(starts), until):
        if start > position:
            yield position, start
        position = start + length


def _peaks(store: Store, whole: Period, length: int) -> Iterator[dict[str, Any]]:
    """Statements that rose together and had the same wait or blocker are one peak."""
    told: list[tuple[Rise, dict[str, Any]]] = []
    read = cache(partial(_read, store))
    for rise in _exact_rises(ranked_rises(whole.slots, length), length, read):
        peak = _peak(rise, read(*_whole_minutes(rise)), whole)
        for other, earlier in told:
            blockers = peak["cause"].blockers.keys() & earlier["cause"].blockers.keys()
            is_alike = blockers or peak["wait"] == earlier["wait"]
            if is_alike and 2 * rise.overlap(other) > max(map(_seconds, (rise, other))):
                if rise.series is other.series and rise.key != other.key:
                    earlier["sessions"] += peak["sessions"]
                break
        else:
            told.append((rise, peak))
            yield peak


def _exact_rises(
    rises: list[Rise], length: int, read: Callable[[int, int], Period]
) -> Iterator[Rise]:
    """The first ones by their rank. What is one rise in slots of a minute may be several."""
    queue = [(rise, length) for rise in rises[: 4 * MOST_PEAKS]]
    while queue:
        rise, found_in = queue.pop(0)
        first, last = _whole_minutes(rise)
        is_coarse = slot_length(last - first) < found_in
        parts = parts_of(rise, read(first, last).slots) if is_coarse else []
        queue += ((part, SLOT) for part in parts)
        queue.sort(key=lambda entry: -entry[0].rank)
        if not parts:
            yield rise


def _whole_minutes(rise: Rise) -> tuple[int, int]:
    return rise.since - rise.since % MINUTE, rise.until + -rise.until % MINUTE


def _seconds(rise: Rise) -> int:
    return rise.until - rise.since


def _peak(rise: Rise, minutes: Period, whole: Period) -> dict[str, Any]:
    statement, wait = _cause(rise, minutes, whole)
    slots = [slot for start, slot in minutes.slots.items() if rise.since <= start < rise.until]
    seconds = sum(rise.series(slot).get(rise.key, 0) for slot in slots)
    blockers = {
        key: blocking
        for key, blocking in minutes.blockers.items()
        if wait_type(wait) == LOCK and blocking.first < rise.until and blocking.last >= rise.since
    }
    in_its_way = {key: each for key, each in blockers.items() if statement in each.victims}
    cause = Period(
        waits=minutes.waits,
        statements={} if statement is None else {statement: minutes.statements[statement]},
        blockers=in_its_way or blockers,
        host=minutes.host,
    )
    return {
        "since": rise.since,
        "until": rise.until,
        "rank": rise.rank,
        "sessions": seconds / max(1, sum(slot.samples for slot in slots)),
        "wait": wait,
        "cause": cause.trimmed(1),
    }


def _cause(rise: Rise, minutes: Period, whole: Period) -> tuple[str | None, str]:
    """Of the statements and waits that fit the rise, the pair whose time has grown most."""
    inside, overall = (sum(s.samples for s in period.slots.values()) for period in (minutes, whole))
    growth: dict[tuple[str | None, str], float] = {}
    for statement, usage in minutes.statements.items():
        for wait, seconds in usage.waits.items():
            if rise.key in (short_key(statement), wait_type(wait)):
                elsewhere = whole.statements.get(statement, usage).waits.get(wait, 0) - seconds
                expected = max(0, elsewhere) * inside / max(1, overall - inside)
                growth[statement, wait] = seconds - expected
    main_wait = next(iter(largest(minutes.waits, 1)), ON_CPU)
    return max(growth, key=growth.__getitem__, default=(None, main_wait))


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
    gc.disable()  # it would take a quarter of the time for a week, and nothing here has cycles
    print(records_as_json(report(sys.argv[1], *map(int, sys.argv[2:]))))
