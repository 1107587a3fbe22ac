"""Makes the pools smaller as the server fills, to leave room for further tenants. Pure.

The limits in PgBouncer's files hold one role or database, and several that wait for locks would
fill the server together. A pool takes `default_pool_size` at once, and `reserve_pool_size` only
after its clients have waited for seconds, so that growth is granted here before it happens.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from pgstead.agent.pooler.console import Rows, count_pools
from pgstead.agent.pooler.room import Room, held

SIZE, RESERVE = "default_pool_size", "reserve_pool_size"

FEW_CONNECTIONS = 5
"""With fewer, the server is not asked for its room."""


def pool_sizes(
    files: Mapping[str, str], pools: Rows, room: Room | None, *, keeps_idle: bool = False
) -> dict[str, str]:
    """The two settings; none if the stack file has a `pool_size`, with which there is no reserve.

    `files` are the settings in PgBouncer's files. If it `keeps_idle` connections, each pool with a
    client will soon have one.
    """
    if RESERVE not in files:
        return {}
    usual = {name: files[name] for name in (SIZE, RESERVE)}
    per_role = int(files.get("max_user_connections", 0))
    per_database = int(files.get("max_db_connections", 0))
    roles = {pool["user"] for pool in pools if count_pools([pool])[0]}
    if room is None or not per_role or not (per_database or len(roles) > 1):
        return usual

    needs = [_need(pool, per_role, keeps_idle=keeps_idle) for pool in pools]

    def total(largest: int) -> int:
        """PgBouncer closes the unused connections of a larger pool."""
        return sum(max(need.active, min(need.wanted, largest)) for need in needs)

    # The files give each pooler its part of the server, and it gets that part of what is left.
    poolers, taken = max(1, room.limit // (per_database or per_role)), sum(map(held, pools))
    granted = min(room.share, taken + max(room.share - taken, 0) // poolers)
    granted = max(granted, total(1))
    most = max((need.wanted for need in needs), default=0)
    largest = next((size for size in range(most, 1, -1) if total(size) <= granted), 1)
    growing = max(1, sum(need.is_growing for need in needs))
    size = max(1, min(int(usual[SIZE]), (room.size - total(largest)) // (poolers + growing)))
    if total(most) <= min(granted, room.share):
        return {**usual, SIZE: str(size)}
    if total(size) > total(largest):  # that room is not free before some pools have shrunk
        size = largest
    return {SIZE: str(size), RESERVE: str(max(largest - size, 0))}


class _Need(NamedTuple):
    """A pool's connections: those in a transaction, and those that it has or will soon ask for."""

    active: int
    wanted: int
    is_growing: bool


def _need(pool: Mapping[str, str], per_role: int, *, keeps_idle: bool) -> _Need:
    """In a busy pool clients always wait for their turn, but only for a moment."""
    waiting, has_waited = int(pool["cl_waiting"]), pool["maxwait"] != "0"
    clients, connections, _ = count_pools([pool])
    wanted = max(held(pool) + waiting * has_waited, bool(clients if keeps_idle else waiting))
    is_growing = bool(waiting) and (has_waited or not connections or pool["sv_login"] != "0")
    return _Need(int(pool["sv_active"]), min(wanted, per_role), is_growing)
