"""Lets cancel requests through a pool that has at least twice `default_pool_size`. Pure.

PgBouncer opens no connection for them there, and a pool that waits for a lock is so large. So the
size is raised for a moment, while a limit that cancel requests bypass keeps the pools from growing.
"""

from __future__ import annotations

from pgstead.agent.pooler.console import Rows
from pgstead.agent.pooler.pool_sizes import PER_DATABASE, PER_ROLE, SIZE
from pgstead.agent.pooler.room import held


def holds_cancels(pools: Rows, size: int) -> bool:
    """From SHOW POOLS. A request that is under way counts as a connection, too."""
    return any(held(pool) + 1 >= 2 * size for pool in pools if held(pool))


def waiting_cancels(pools: Rows) -> int:
    return sum(int(pool["cl_waiting_cancel_req"]) for pool in pools)


def settings_for_cancels(pools: Rows) -> dict[str, str]:
    """The settings for that moment, in the order in which they are set.

    The limit closes the unused connections of a waiting pool's database or role. So it is the one
    that fewer pools have in common.
    """
    databases, roles = ({pool[column] for pool in pools} for column in ("database", "user"))
    limit = PER_DATABASE if len(databases) >= len(roles) else PER_ROLE
    return {limit: "1", SIZE: str(max(map(held, pools)) + 1)}
