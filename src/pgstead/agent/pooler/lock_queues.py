"""The server's sessions that stand in a queue for a lock, by database and role.

A queue that moves, like that of a busy row or of jobs, gives its connections back in time.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import NamedTuple

LOCK_QUEUES = """SELECT
  (pg_identify_object_as_address('pg_database'::regclass, datid, 0)).object_names[1],
  pg_get_userbyid(usesysid), count(*), min(since)
FROM pg_catalog.pg_lock_status() AS lock JOIN pg_catalog.pg_stat_get_activity(NULL) USING (pid),
  CAST(to_jsonb(lock) ->> 'waitstart' AS timestamptz) AS since
WHERE NOT granted AND datid IS NOT NULL AND usesysid IS NOT NULL
  AND (since > now() - interval '0.2 s') IS NOT TRUE
GROUP BY datid, usesysid"""
"""Hosts of tenants often hide pg_database, and PostgreSQL 13 has no column `waitstart`."""

_MOVES = 3
"""Fewer may be statements that somebody has cancelled."""


class _Queue(NamedTuple):
    sessions: int = 0
    since: str = ""
    moves: int = 0


class LockQueues:
    """Compares each answer to `LOCK_QUEUES` with the one before."""

    def __init__(self) -> None:
        self._queues: dict[tuple[str, str], _Queue] = {}

    def standing(self, rows: Iterable[Sequence[str]]) -> dict[tuple[str, str], int]:
        """The lengths of those that do not move."""
        earlier, self._queues = self._queues, {}
        for database, role, sessions, since in rows:
            before = earlier.get((database, role), _Queue())
            is_same = int(sessions) <= 2 * before.sessions  # else another lock has come
            moves = before.moves + (since != before.since) if is_same else 0
            self._queues[database, role] = _Queue(int(sessions), since, moves)
        return {key: queue.sessions for key, queue in self._queues.items() if queue.moves < _MOVES}
