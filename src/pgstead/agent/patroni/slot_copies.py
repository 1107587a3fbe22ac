"""Standbys take turns to copy a slot, for which Patroni restarts them. For Patroni's process.

The turn is a lock on the leader, which ends it by itself if the standby does not come back.
"""

from __future__ import annotations

from contextlib import ExitStack, suppress
from typing import Any

from pgstead.agent.patroni.wrapping import patroni_module, wrapping

_BEGIN = """BEGIN READ ONLY, ISOLATION LEVEL READ COMMITTED;
SET LOCAL idle_in_transaction_session_timeout = '30s'"""

# Any role may take an advisory lock, so only that of another standby counts.
_HAS_TURN = """SELECT pg_catalog.pg_try_advisory_xact_lock(1885827956) OR NOT EXISTS (
SELECT FROM pg_catalog.pg_locks JOIN pg_catalog.pg_stat_activity USING (pid)
WHERE locktype = 'advisory' AND usename = current_user)"""


def copy_slots_in_turn() -> None:
    handler, turn = patroni_module("postgresql").SlotsHandler, ExitStack()
    was_voter = False

    @wrapping(handler)
    def copy_logical_slots(copy: Any, slots: Any, cluster: Any, *arguments: Any) -> None:
        nonlocal was_voter
        with suppress(Exception):  # the copy matters more than the order
            turn.close()
            was_voter = cluster.sync.matches(slots._postgresql.name)  # noqa: SLF001
            cursor = turn.enter_context(slots._get_leader_connection_cursor(cluster.leader))  # noqa: SLF001
            cursor.execute(_BEGIN)
            cursor.execute(_HAS_TURN)
            if not cursor.fetchone()[0]:
                turn.close()
                return  # Patroni tries again in its next round
        copy(slots, cluster, *arguments)

    @wrapping(handler)
    def sync_replication_slots(sync: Any, slots: Any, cluster: Any, *arguments: Any) -> Any:
        with suppress(Exception):
            server = slots._postgresql  # noqa: SLF001
            returns = was_voter and patroni_module("global_config").is_quorum_commit_mode
            is_back = cluster.sync.matches(server.name) or not returns
            if is_back and server.replication_state() == "streaming":
                turn.close()
        return sync(slots, cluster, *arguments)
