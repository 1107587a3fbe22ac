"""Whether a standby that stays has the commits that another one may have acknowledged alone."""

from __future__ import annotations

import sys
from collections.abc import Collection, Sequence
from contextlib import closing, suppress

from pgstead.agent.common.wait import wait_for_zero
from pgstead.agent.daemon.libpq import SqlError, SqlSession
from pgstead.agent.daemon.member import LocalMember
from pgstead.agent.failover.proof import Roster
from pgstead.agent.postgres.standby_settings import IS_STANDBY, MEMBER_NAME

STALLED_SECONDS = 60.0
"""A wait for a standby ends once that has flushed nothing for so long."""

FLUSHED_QUERY = f"""
SELECT (own - '0/0')::int8, {MEMBER_NAME}, coalesce(flush_lsn - '0/0', 0)::int8
FROM pg_catalog.pg_current_wal_flush_lsn() AS own
  LEFT JOIN pg_catalog.pg_stat_replication ON state IN ('catchup', 'streaming')
    AND pg_catalog.current_setting('synchronous_standby_names') <> ''
    AND {IS_STANDBY}"""  # noqa: S608 - made of constants
"""For `CatchUp.missing`; it fails on a server in recovery."""


class CatchUp:
    """Compares the `staying` standbys with the WAL that the leader had when it was first asked."""

    def __init__(self, staying: Collection[str]) -> None:
        self._staying = staying
        self._target: int | None = None

    def missing(self, rows: Sequence[Sequence[object]]) -> int | None:
        """The bytes that the furthest of them lacks; None if none of them receives WAL."""
        end = int(str(rows[0][0]))
        # A leader that has taken over since may have less WAL, but has every acknowledged commit.
        self._target = end if self._target is None else min(self._target, end)
        flushed = [int(str(position)) for _, name, position in rows if name in self._staying]
        return max(self._target - max(flushed), 0) if flushed else None


def wait_for_other_standby(member: LocalMember, roster: Roster, leader: str) -> None:
    """Before this stopped member's data is removed; `leader` is an address.

    The new copy goes on without such a standby, since it may be the repair that the cluster needs.
    """
    if leader not in roster.addresses.values():
        return
    catch_up = CatchUp(roster.candidates - {member.name})
    with suppress(SqlError), closing(SqlSession(member, leader, crowded=True)) as session:
        at_first = catch_up.missing(session.rows(FLUSHED_QUERY)) or 0

        def missing() -> int:
            """A standby that has lost its connection makes no progress."""
            now = catch_up.missing(session.rows(FLUSHED_QUERY))
            return at_first if now is None else now

        if at_first:
            print("the copy waits until another standby has caught up", file=sys.stderr, flush=True)
            wait_for_zero(missing, STALLED_SECONDS, 0.25)
