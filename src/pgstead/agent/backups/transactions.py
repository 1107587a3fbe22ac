"""Finds one transaction in the WAL archive: its commit, and the files in which it changed rows."""

from __future__ import annotations

from array import array
from collections import defaultdict
from collections.abc import Callable, Mapping
from functools import lru_cache
from typing import Any, NamedTuple

from pgstead.agent.backups.server import Failure, Server
from pgstead.agent.backups.wal_summary import CommitRecord, WalLine, open_wal_line, precedes

_IDS = 2**32


def transaction_status(server: Server, *, xid: int) -> str | None:
    """What this leader knows: one of pg_xact_status's words, `future`, `too old`, or nothing.

    An id below 2**32 means the nearest one with those lower 32 bits.
    """
    try:
        newest = int(server.sql("SET synchronous_commit = local; SELECT pg_current_xact_id()"))
    except Failure:
        return None
    age = newest - xid if xid >= _IDS else (newest - xid + _IDS // 2) % _IDS - _IDS // 2
    if not 0 < age <= newest:
        return "future"
    if age >= _IDS // 2:
        return "too old"
    return server.sql(f"SELECT pg_xact_status('{newest - age}'::xid8)") or None


class _Traces(NamedTuple):
    """What a segment has of one transaction. `commit` may be that of its top transaction.

    `has_begun` tells that the segment has this id or a later one; `is_first`, that no segment
    before has it; `is_over`, that no later one has. `writers` has, by database and file, the
    ids that may be its own or a subtransaction's. A loop with an exception block has one per row.
    """

    has_begun: bool
    is_first: bool
    is_over: bool
    commit: CommitRecord | None
    writers: dict[tuple[int, int], array[int]]
    dropped_database: int | None


def _read_traces(line: WalLine, number: int, then: range, xid: int) -> _Traces | None:
    summary = line.summary(number, then)
    if summary is None:
        return None
    commit, others = None, set(summary.aborted)
    for one in summary.commits:
        if xid == one.xid or xid in one.subtransactions:
            commit = one
        else:
            others.update((one.xid, *one.subtransactions))
    writers: dict[tuple[int, int], array[int]] = defaultdict(lambda: array("I"))
    for writer, database, file, _ in summary.rows:
        if writer not in others and not precedes(writer, xid):
            writers[database, file].append(writer)
    is_first = summary.next_xid is not None and not precedes(xid, summary.next_xid)
    has_ended = summary.oldest_running is not None and precedes(xid, summary.oldest_running)
    has_begun = any((commit, writers, summary.next_xid and not is_first))
    return _Traces(
        has_begun=has_begun or any(one and not precedes(one, xid) for one in others),
        is_first=is_first,
        is_over=has_ended or xid in summary.aborted,
        commit=commit,
        writers=writers,
        dropped_database=summary.dropped_databases.get(xid),
    )


def first_of_last(numbers: range, is_late: Callable[[int], bool]) -> int:
    """The first of the segments at the end that are late; `numbers.stop` if none is.

    It looks near the end first, since most mistakes are noticed soon.
    """
    low, high, step = numbers.start, numbers.stop, 1
    while low < high:
        number = max(high - step, (low + high) // 2)
        if is_late(number):
            high, step = number, step * 2
        else:
            low = number + 1
    return low


def find_transaction(
    server: Server, *, xid: int, begin: int, end: int, timeline: int, left: Mapping[str, int]
) -> dict[str, Any]:
    """Its commit in the WAL from `begin` to `end`. Without one, `missing` says why.

    That is `aborted`, `subtransaction` (with its `top`), `too old`, `gap`, or `not archived`.
    """
    with open_wal_line(server, timeline, left) as line:
        numbers = range(begin // line.size, -(-end // line.size))
        then = range(0)

        @lru_cache(1024)
        def traces(number: int) -> _Traces | None:
            server.report(f"reading WAL segment {line.name(number)}")
            return _read_traces(line, number, then, xid)

        def read(number: int, step: int) -> _Traces | None:
            nonlocal then
            then = range(number + step, numbers.stop if step > 0 else numbers.start - 1, step)
            return traces(number)

        def has_begun(number: int) -> bool:
            """A segment without a later id may still be a later one, so this is only a guess."""
            found = traces(number)
            return found is None or found.has_begun

        guess = min(first_of_last(numbers, has_begun), numbers.stop - 1)
        commit = _find_commit(read, numbers, guess)
        if isinstance(commit, str):
            return {"missing": commit}
        if commit.xid != xid:
            return {"missing": "subtransaction", "top": commit.xid}
        back = range(commit.position // line.size, numbers.start - 1, -1)
        return _describe(commit, lambda number: read(number, -1), back)


def _find_commit(
    read: Callable[[int, int], _Traces | None], numbers: range, guess: int
) -> CommitRecord | str:
    """Read on from the guess until the transaction is over, and back until it had not begun."""
    is_over = has_gap = False
    for number in range(max(guess, numbers.start), numbers.stop):
        found = read(number, 1)
        if found and found.commit:
            return found.commit
        has_gap = has_gap or found is None
        if found and found.is_over:
            is_over = True
            break
    for number in range(guess, numbers.start - 1, -1):
        found = read(number, -1)
        if found and found.commit:
            return found.commit
        has_gap = has_gap or found is None
        if found and found.is_first:
            return "gap" if has_gap else "aborted" if is_over else "not archived"
        is_over = is_over or bool(found and found.is_over)
    return "gap" if has_gap else "too old" if is_over else "not archived"


def _describe(
    commit: CommitRecord, read: Callable[[int], _Traces | None], back: range
) -> dict[str, Any]:
    own, dropped, is_complete = {commit.xid, *commit.subtransactions}, None, False
    files: set[tuple[int, int]] = set()
    for number in back:
        found = read(number)
        if found is None:
            break
        files.update(file for file, ids in found.writers.items() if not own.isdisjoint(ids))
        dropped = dropped or found.dropped_database
        if found.is_first:
            is_complete = True
            break
    database = dropped or max((one for one, _ in (*files, *commit.removed)), default=0)
    changed = sorted(file for one, file in files if one and one == database)
    return {
        "position": commit.position,
        "at": commit.at / 1e6,
        "database": database,
        "files": changed if is_complete else None,
        "removed": sorted(file for _, file in commit.removed),
        "drops_database": dropped is not None,
        "prepared": commit.prepared,
    }


def subtransactions(
    server: Server, *, position: int, timeline: int, left: Mapping[str, int]
) -> list[int]:
    """The committed subtransactions of the commit record at that position."""
    with open_wal_line(server, timeline, left) as line:
        summary = line.summary(position // line.size)
    for commit in summary.commits if summary else ():
        if commit.position == position:
            return list(commit.subtransactions)
    raise Failure("the commit of the transaction is no longer in the WAL archive", kind="wal")
