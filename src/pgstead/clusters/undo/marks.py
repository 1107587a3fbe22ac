"""Which transactions have been undone.

An undo leaves a replication origin as its mark. That is committed with it, goes through failovers
and restores with it, and is in none of the users' databases or dumps.
"""

from __future__ import annotations

from collections.abc import Sequence

from pgstead.clusters.imports.sides import Database

_PREFIX, _KEPT = "pgstead undid ", 1000

MARKS = f"""
SELECT roname, ids[1]::int8 AS undone, ids[2]::int8 AS undo
FROM pg_replication_origin, regexp_matches(roname, '^{_PREFIX}(\\d+) in (\\d+)$') AS ids
ORDER BY undo DESC"""


def full_id(live: Database, xid: int) -> int:
    """The 64 bits of a transaction that has ended."""
    following = int(live.value("SELECT pg_snapshot_xmax(pg_current_snapshot())::text"))
    return following - (following - xid) % 2**32


def in_effect(marks: Sequence[tuple[str, int, int]]) -> dict[int, int]:
    """For each transaction in these rows of `MARKS`, its last undo that was not undone itself."""
    undos: dict[int, int] = {}
    for _, undone, undo in marks:
        if undo not in undos:
            undos.setdefault(undone, undo)
    return undos


def undone_by(live: Database, xid: int) -> int | None:
    found = in_effect(live.rows(MARKS)).get(full_id(live, xid))
    return found and found % 2**32


def mark_undone(live: Database, xid: int) -> int:
    """Call this in the undo's transaction, whose id it returns."""
    own = int(live.value("SELECT pg_current_xact_id()::text"))
    live.rows(
        f"SELECT pg_replication_origin_drop(roname) FROM ({MARKS} OFFSET {_KEPT}) AS oldest;"
        f"SELECT pg_replication_origin_create('{_PREFIX}{full_id(live, xid)} in {own}')"
    )
    return own % 2**32
