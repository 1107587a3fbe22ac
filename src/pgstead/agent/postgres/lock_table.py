"""Whether PostgreSQL's shared table of locks has room for a dump of a database.

A dump locks each table, view and sequence until it ends. When there is no room, the dump fails with
"out of shared memory", and so may any other session that needs a lock just then.
"""

from __future__ import annotations

from collections.abc import Mapping

_RELATIONS = "SELECT count(*) FROM pg_class WHERE oid >= 16384 AND relpersistence <> 't'"

LOCKED_BY_DUMP = f"{_RELATIONS} AND relkind IN ('r', 'p', 'v', 'm', 'S')"

LOCKED_BY_QUERIES = (
    f"{_RELATIONS} AND relkind IN ('r', 'p', 'v', 'm', 'S', 'i')"
    " AND relnamespace <> 'pg_toast'::regnamespace"
)
"""One transaction that queries every table also locks their indexes."""

LOCK_ROOM = """
SELECT json_build_object('each', current_setting('max_locks_per_transaction')::int,
  'processes', sum(current_setting(name)::int))
FROM unnest(ARRAY['max_connections', 'max_prepared_transactions', 'autovacuum_max_workers',
  'max_worker_processes', 'max_wal_senders']) name"""
"""The table has room for so many locks for `each` of so many `processes` (NLOCKENTS in lock.c)."""


def lock_capacity(room: Mapping[str, int]) -> int:
    """How many objects all sessions together can lock. `room` is the result of `LOCK_ROOM`."""
    return room["each"] * room["processes"]


def locks_to_set(locks: int, room: Mapping[str, int]) -> int:
    """A value of max_locks_per_transaction for so many locks, and half as many of others."""
    return 1 << (3 * locks // (2 * room["processes"])).bit_length()


def lock_shortage(locks: int, room: Mapping[str, int]) -> str:
    """Why so many locks do not fit, in words that follow "needs"; empty if they fit."""
    if locks <= lock_capacity(room):
        return ""
    return (
        f"{locks:,} locks at once, and there is room for {lock_capacity(room):,}: raise"
        f" max_locks_per_transaction to {locks_to_set(locks, room)}"
    )
