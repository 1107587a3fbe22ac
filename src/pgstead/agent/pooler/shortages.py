"""Takes connections back from busy pools when further tenants would find none. Pure.

PgBouncer makes a pool smaller only by closing its unused connections, and a pool whose clients
queue never has one. RECONNECT closes each when its transaction ends, and the pool then opens as
many as its new size allows.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from typing import NamedTuple

from pgstead.agent.pooler.console import Rows, argument
from pgstead.agent.pooler.room import Room, held


class Shortage(NamedTuple):
    """So many connections are `missing`. There are enough once these `pools` have that `size`."""

    missing: int
    size: int
    pools: Rows


def shortages(pools: Rows, room: Room, per_role: int) -> list[Shortage]:
    """Of the server, and of each role whose limit leaves one of its databases without any."""
    found: list[Shortage] = []
    starving = Counter(pool["user"] for pool in pools if _waiting(pool) and not held(pool))
    missing = sum(map(held, pools)) + sum(starving.values()) - room.share
    if missing > (room.size - room.share) // 4:  # less may be a visit of pgstead's own
        found += _divide(room.share, pools, room, missing)
    for role, missing in starving.items():
        own = [pool for pool in pools if pool["user"] == role]
        if sum(map(held, own)) >= per_role:
            found += _divide(per_role, own, room, missing)
    return found


def _divide(connections: int, pools: Rows, room: Room, missing: int) -> Iterator[Shortage]:
    """Into equal parts, beside what locked pools keep. Yields if a busy pool has more than that."""
    moving = [pool for pool in pools if not room.is_locked(pool)]
    connections -= sum(map(held, pools)) - sum(map(held, moving))
    wishes = [held(pool) + _waiting(pool) for pool in moving]
    size = 1
    while size < connections and sum(min(wish, size + 1) for wish in wishes) <= connections:
        size += 1
    if larger := [pool for pool in moving if _waiting(pool) and held(pool) > size]:
        yield Shortage(missing, size, sorted(larger, key=held, reverse=True))


def databases_to_reconnect(found: Iterable[Shortage], servers: Rows) -> list[str]:
    """As few as give back enough, from SHOW SERVERS.

    None is told twice, and none during a login, since RECONNECT would make that one fail.
    """
    staying = Counter((row["database"], row["user"]) for row in servers if _stays(row))
    spared = {row["database"] for row in servers if row["state"] == "new"}
    spared |= {row["database"] for row in servers if not argument(row["database"])}
    names = []
    for missing, size, pools in found:
        freed = 0
        for pool in pools:
            surplus = staying[pool["database"], pool["user"]] - size
            if freed < missing and surplus > 0 and pool["database"] not in spared:
                names.append(pool["database"])
                freed += surplus
    return list(dict.fromkeys(names))


def _stays(server: Mapping[str, str]) -> bool:
    return server["close_needed"] == "0"


def _waiting(pool: Mapping[str, str]) -> int:
    return int(pool["cl_waiting"])
