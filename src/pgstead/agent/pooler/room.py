"""How many connections the server has left for one pooler.

Only the server knows of other poolers and of direct clients. It is asked through the connection of
the password check, which is open even while the server is full.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from pgstead.agent.daemon.libpq import libpq_arrays, libpq_functions
from pgstead.agent.pooler.console import PASSWORD_CHECK, Rows, count_pools

_COUNT = b"""SELECT current_setting('max_connections')::int
  - current_setting('superuser_reserved_connections')::int
  - coalesce(current_setting('reserved_connections', true), '0')::int, count(*)
FROM pg_catalog.pg_stat_activity WHERE datid IS NOT NULL AND usesysid IS NOT NULL"""

_FRESH_SECONDS = 10.0
"""While little changes. PgBouncer serves nobody during the milliseconds that our login takes."""

_ANSWER_SECONDS = 0.2


class Room(NamedTuple):
    """The server refuses applications beyond its `limit` of sessions. `others` are not ours."""

    limit: int
    others: int

    @property
    def size(self) -> int:
        """With so many connections of this pooler, the server is full."""
        return self.limit - self.others

    @property
    def share(self) -> int:
        """So many leave an eighth of the server for those who come later."""
        return self.size - self.limit // 8


def held(pool: Mapping[str, str]) -> int:
    """From SHOW POOLS: its sessions on the server, with the one that is logging in."""
    return count_pools([pool])[1] + int(pool["sv_login"]) + int(pool["sv_tested"])


class RoomGauge:
    """Of the process whose console is in `folder`."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._room: Room | None = None
        self._due_at, self._connections = 0.0, 0
        self._asking: asyncio.Task[None] | None = None

    async def read(self, auth_file: str, pools: Rows) -> Room | None:
        """The last that is known; None before the first answer. It waits for no busy server."""
        _, is_connected, longest_wait = count_pools(pools)
        connections = sum(map(held, pools))
        has_changed = _differ(connections, self._connections)
        is_due = longest_wait or has_changed or time.monotonic() >= self._due_at
        if is_connected and is_due and (self._asking is None or self._asking.done()):
            self._due_at, self._connections = time.monotonic() + _FRESH_SECONDS, connections
            self._asking = asyncio.ensure_future(self._ask(auth_file, connections))
            await asyncio.wait([self._asking], timeout=_ANSWER_SECONDS)
        return self._room

    async def _ask(self, auth_file: str, connections: int) -> None:
        with suppress(OSError, ValueError):
            limit, sessions = await asyncio.to_thread(_count_sessions, self._folder, auth_file)
            before, self._room = self._room, Room(limit, max(sessions - connections, 0))
            if before is None or _differ(before.others, self._room.others):
                self._due_at = 0.0  # those may be our own, which were just ending


def _differ(first: int, second: int) -> bool:
    return abs(first - second) > max(2, first // 10)


def _count_sessions(folder: Path, auth_file: str) -> list[int]:
    """The server's limit and its sessions; empty if it does not tell."""
    role, password = Path(auth_file).read_text("utf-8").rstrip("\n").split(" ", 1)
    login = {"user": role[1:-1], "password": password[1:-1].replace('""', '"')}
    place = {"host": str(folder), "port": "1", "dbname": PASSWORD_CHECK}
    pq = libpq_functions()
    session = pq.PQconnectdbParams(*libpq_arrays({**place, **login, "options": ""}))
    result = pq.PQexec(session, _COUNT)
    counts = [int(pq.PQgetvalue(result, 0, at)) for at in range(pq.PQnfields(result))]
    pq.PQclear(result)
    pq.PQfinish(session)
    return counts
