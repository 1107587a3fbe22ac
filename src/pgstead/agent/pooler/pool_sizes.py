"""Makes the pools smaller as the server fills, to leave room for further tenants. Pure.

The limits in PgBouncer's files hold one role or database, and several that wait for locks would
fill the server together. A pool takes `default_pool_size` as fast as it can log in, and
`reserve_pool_size` only after its clients have waited for seconds. No connection that is in a
transaction can be taken back, so growth is granted here before it happens. Behind a lock, more
connections gain little and are kept long, so the more sessions wait for locks, the less is granted.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import cache
from typing import NamedTuple

from pgstead.agent.pooler.console import Rows
from pgstead.agent.pooler.room import Room, held
from pgstead.agent.pooler.shortages import shortages

SIZE, RESERVE = "default_pool_size", "reserve_pool_size"
PER_ROLE, PER_DATABASE = "max_user_connections", "max_db_connections"

_CAUTION = 30
"""How fast the pools' size falls with the part of the server that waits for locks. The longest
queue does not count, so that one lock leaves all pools their usual size."""


def has_tenants(files: Mapping[str, str], pools: Rows, room: Room | None) -> bool:
    """Whether several pools may divide the server, and they have no size of the user's."""
    if RESERVE not in files or PER_ROLE not in files:
        return False
    is_shared = room is not None and room.is_shared
    return is_shared or PER_DATABASE in files or sum(map(_has_clients, pools)) > 1


def pool_sizes(
    files: Mapping[str, str], pools: Rows, room: Room | None, *, keeps_idle: bool = False
) -> dict[str, str]:
    """The four settings. If the stack file has a `pool_size`, that holds, and there is no reserve.

    `files` are the settings in PgBouncer's files. They give each pooler a part of the server, which
    stands in for an unknown `room`. If it `keeps_idle` connections, each pool with a client will
    soon have one.
    """
    usual = {name: files.get(name, "0") for name in (SIZE, RESERVE, PER_ROLE, PER_DATABASE)}
    if not has_tenants(files, pools, room):
        return usual
    part = int(files.get(PER_DATABASE, files[PER_ROLE]))
    room = room or Room(part, 0)
    taken = sum(map(held, pools))
    needs = [_need(pool, int(files[PER_ROLE]), keeps_idle=keeps_idle) for pool in pools]
    needs = [need for need in needs if need.wanted]

    @cache
    def total(largest: int) -> int:
        """PgBouncer closes the unused connections of a larger pool."""
        return sum(max(need.active, min(need.wanted, largest)) for need in needs)

    # Other poolers may grow like this one, as far as their connections show that they are in use.
    # The server tells neither what they were granted, nor what they took since it was asked.
    poolers = min(max(room.limit // part, room.poolers, 1), 1 + room.others / max(room.own, 1))
    more = int(max(room.share - room.own, 0) / (poolers + 1 if poolers > 1 else 1))
    granted = min(room.share, max(taken, room.own + more))
    if PER_DATABASE in files:  # the locked roles of a database must not reach it, but others may
        usual[PER_DATABASE] = str(max(part, granted + (room.size - room.share) // 2))
    granted = max(granted, total(1))
    fair = [shortage.size for shortage in shortages(pools, room, int(files[PER_ROLE]))]
    most = min([max((need.wanted for need in needs), default=0), *fair])
    caution = _CAUTION * sum(sorted(room.locked.values())[:-1]) / room.limit
    parts = poolers * (1 + caution) + 1
    if locked := [held(pool) for pool in pools if room.is_locked(pool)]:
        # All pools have one reserve, and the locked ones would be the first to take it.
        most = min(most, max(min(locked), int((room.size - taken) / parts / len(locked))))
    largest = next((size for size in range(most, 1, -1) if total(size) <= granted), 1)

    free = room.size - total(largest) - (poolers - 1) * max(total(largest) - room.own, 0)
    waiting = [(need.asked, min(need.wanted, largest)) for need in needs if need.asked]

    def leaves_room(size: int) -> bool:
        """As much again as the waiting pools would take, or else one that begins to wait."""
        growth = sum(max(min(asked, size) - counted, 0) for asked, counted in waiting)
        return parts * max(growth, size) <= free

    size = next(filter(leaves_room, range(min([int(usual[SIZE]), *fair]), 1, -1)), 1)
    if not (locked or fair) and total(most) <= min(granted, room.share):
        return {**usual, SIZE: str(size)}
    if total(size) > total(largest):  # that room is not free before some pools have shrunk
        size = largest
    return {**usual, SIZE: str(size), RESERVE: str(max(largest - size, 0))}


class _Need(NamedTuple):
    """A pool's connections: those in a transaction, and those that it has or will keep asking for.

    `asked` would serve all its clients now; 0 if none waits.
    """

    active: int
    wanted: int
    asked: int


def _need(pool: Mapping[str, str], per_role: int, *, keeps_idle: bool) -> _Need:
    """In a busy pool clients always wait for their turn, but only for a moment."""
    waiting, has_waited = int(pool["cl_waiting"]), pool["maxwait"] != "0"
    has, needs_one = held(pool), _has_clients(pool) if keeps_idle else bool(waiting)
    wanted, asked = max(has + waiting * has_waited, needs_one), has + waiting if waiting else 0
    return _Need(int(pool["sv_active"]), min(wanted, per_role), min(asked, per_role))


def _has_clients(pool: Mapping[str, str]) -> bool:
    return pool["cl_active"] != "0" or pool["cl_waiting"] != "0"
