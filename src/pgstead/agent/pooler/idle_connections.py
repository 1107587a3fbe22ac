"""Lets many pools keep their unused connections to the server, while there is room for them. Pure.

PgBouncer's file has a short `server_idle_timeout`, which soon frees connections for others and for
DROP DATABASE. But with hundreds of tenants that are mostly idle, nearly every transaction would
then need a login, and those alone would fill a processor.
"""

from __future__ import annotations

from pgstead.agent.pooler.console import Rows, count_pools
from pgstead.agent.pooler.room import Room, held

IDLE_TIMEOUT = "server_idle_timeout"

LONGER = ("60", "12", "3")
"""Seconds. Each look that finds too many connections takes the next, and at last the file's."""

SHEDDING = "0.1"
"""What a handover sets for a moment before its pause. It stays until the second look."""

_MANY_POOLS = 10
"""With clients. The logins of fewer cost little."""

_LOOKS_UNTIL_CLOSED = 3
"""They are a second apart, and DROP DATABASE waits 5 s for other sessions to end."""


def _pools_in_use(pools: Rows) -> int:
    return sum(bool(count_pools([pool])[0]) for pool in pools)


def deserted_databases(pools: Rows) -> set[str]:
    """From SHOW POOLS: those with a connection to the server, but no client."""
    counts = [(pool["database"], *count_pools([pool])) for pool in pools]
    connected = {name for name, _, connections, _ in counts if connections}
    return connected - {name for name, clients, _, _ in counts if clients}


class IdleConnections:
    """Of one process. Each look asks `to_close`, and then `timeout`."""

    def __init__(self) -> None:
        self._unused: dict[str, tuple[set[str], int]] = {}
        self._is_shedding = False

    def has_many(self, pools: Rows) -> bool:
        return _pools_in_use(pools) >= _MANY_POOLS

    def to_close(self, deserted: Rows) -> list[str]:
        """The databases that had no request in some looks, from SHOW SERVERS for the deserted.

        Clients that connect for each request are seldom seen themselves.
        """
        requests: dict[str, set[str]] = {}
        for server in deserted:
            requests.setdefault(server["database"], set()).add(server["request_time"])
        before, self._unused = self._unused, {}
        for name, times in requests.items():
            earlier, looks = before.get(name, (set(), 0))
            self._unused[name] = (times, looks + 1 if times <= earlier else 1)
        return [name for name, (_, looks) in self._unused.items() if looks == _LOOKS_UNTIL_CLOSED]

    def timeout(self, usual: str, now: str, pools: Rows, room: Room | None) -> str:
        """The one that follows `now`; the file has the `usual` one.

        If a burst made it short at once, all pools would log in together, and that is the next
        burst. So pools first become smaller (`pool_sizes.py`), and it shortens step by step.
        """
        self._is_shedding = now == SHEDDING and not self._is_shedding
        if self._is_shedding:
            return now
        # The console does not take every name of a database.
        is_left_open = any(looks > _LOOKS_UNTIL_CLOSED for _, looks in self._unused.values())
        if room is None or is_left_open or not self.has_many(pools):
            return usual
        is_nearly_full = sum(map(held, pools)) > (room.share + room.size) // 2
        if is_nearly_full or _pools_in_use(pools) > room.share * 7 // 8:
            return {SHEDDING: LONGER[1], **dict(zip(LONGER, LONGER[1:]))}.get(now, usual)
        return LONGER[0]
