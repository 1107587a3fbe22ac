"""Lets many pools keep their unused connections to the server, while there is room for them. Pure.

PgBouncer's file has a short `server_idle_timeout`, which soon frees connections for others and for
DROP DATABASE. But with hundreds of tenants that are mostly idle, nearly every transaction would
then need a login, and those alone would fill a processor. A reload brings the file's value back.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from pgstead.agent.common.sql import quote_ident
from pgstead.agent.pooler.console import count_pools

Rows = Sequence[Mapping[str, str]]

_TIMEOUT = "server_idle_timeout"

_LONGER = ("60", "12", "3")
"""Seconds. Each look that finds too many connections takes the next, and at last the file's."""

MANY_POOLS = 10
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
    """Of one process."""

    def __init__(self) -> None:
        self._usual = ""
        """The file's timeout, while it may be replaced."""
        self._unused: dict[str, tuple[set[str], int]] = {}

    def needs_look(self, pools: Rows) -> bool:
        return bool(self._usual) or _pools_in_use(pools) >= MANY_POOLS

    def commands(self, settings: Mapping[str, str], pools: Rows, deserted: Rows) -> list[str]:
        """For its console. `deserted` are the rows of SHOW SERVERS for the `deserted_databases`."""
        timeout, looks = settings[_TIMEOUT], self._count_looks(deserted)
        if timeout not in _LONGER or not self._usual:
            self._usual = timeout
        share = int(settings["max_db_connections"]) or int(settings["max_user_connections"])
        room = share * 7 // 8
        _, connections, longest_wait = count_pools(pools)
        # While logins are slow, nearly each client that waits gets a connection of its own.
        taken = connections + sum(int(pool["cl_waiting"]) for pool in pools)
        is_nearly_full = taken > (room if longest_wait else share)
        # The console does not take every name of a database.
        is_left_open = max(looks.values(), default=0) > _LOOKS_UNTIL_CLOSED
        if is_left_open or is_nearly_full or not MANY_POOLS <= _pools_in_use(pools) <= room:
            wanted = self._usual
        elif taken <= room:
            wanted = _LONGER[0]
        else:
            wanted = dict(zip(_LONGER, _LONGER[1:])).get(timeout, self._usual)
        if timeout == wanted == self._usual:
            self._usual = ""
            return []
        closing = (name for name, count in looks.items() if count == _LOOKS_UNTIL_CLOSED)
        commands = [f"RECONNECT {quote_ident(name)}" for name in closing]
        return commands if timeout == wanted else [*commands, f"SET {_TIMEOUT} = '{wanted}'"]

    def _count_looks(self, deserted: Rows) -> dict[str, int]:
        """Those in a row without a request: clients that connect for each are seldom seen."""
        requests: dict[str, set[str]] = {}
        for server in deserted:
            requests.setdefault(server["database"], set()).add(server["request_time"])
        before, self._unused = self._unused, {}
        for name, times in requests.items():
            earlier, looks = before.get(name, (set(), 0))
            self._unused[name] = (times, looks + 1 if times <= earlier else 1)
        return {name: looks for name, (_, looks) in self._unused.items()}
