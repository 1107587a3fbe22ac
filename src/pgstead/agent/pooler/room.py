"""How many connections the server has left for one pooler.

Only the server knows of other poolers and of direct clients. It is asked through the pooler itself,
which knows where the leader is, and whose connection for the password check is always open.
"""

from __future__ import annotations

import math
import threading
import time
from collections.abc import Mapping
from contextlib import closing, suppress
from pathlib import Path
from typing import NamedTuple

from pgstead.agent.daemon.libpq import Session
from pgstead.agent.pooler.console import Rows, count_pools
from pgstead.agent.pooler.lock_queues import LOCK_QUEUES, LockQueues

_COUNT = """SELECT current_setting('max_connections')::int
  - current_setting('superuser_reserved_connections')::int
  - coalesce(current_setting('reserved_connections', true), '0')::int, count(*),
  count(*) FILTER (WHERE pg_get_userbyid(usesysid) = current_user
    AND application_name <> 'pgbouncer-logins'),
  (NOT has_table_privilege('pg_catalog.pg_roles', 'select')
    OR NOT has_table_privilege('pg_catalog.pg_database', 'select'))::int
FROM pg_catalog.pg_stat_get_activity(NULL) WHERE datid IS NOT NULL AND usesysid IS NOT NULL"""

_IS_SHARED = """SELECT
  (SELECT count(*) > 1 FROM pg_catalog.pg_roles WHERE rolcanlogin
    AND NOT (rolsuper OR rolreplication OR rolname IN (current_user, 'rewind')))
  OR (SELECT count(*) > 1 FROM pg_catalog.pg_database
    WHERE NOT datistemplate AND datname <> 'postgres')"""

_SERVER_STATES = ("sv_active", "sv_idle", "sv_used", "sv_tested", "sv_login", "sv_being_canceled")

_APART_SECONDS, _FRESH_SECONDS = 0.5, 10.0
"""Between two questions: at least, and at most. PgBouncer serves nobody during the milliseconds
that our login takes."""


class Room(NamedTuple):
    """The server refuses applications beyond its `limit` of sessions.

    When it was asked, it had so many of `others`. Our `own` are those of then that are left.
    So many of all were `locked`, by database and role: their queue for a lock stood still.
    At most so many `poolers` were connected. It `is_shared` if it has several applications' roles
    or databases, whoever made them.
    """

    limit: int
    others: int
    own: int = 0
    locked: Mapping[tuple[str, str], int] = {}
    poolers: int = 1
    is_shared: bool = False

    @property
    def size(self) -> int:
        """With so many connections of this pooler, the server is full."""
        return self.limit - self.others

    @property
    def share(self) -> int:
        """So many leave an eighth of the server for those who come later."""
        return self.size - self.limit // 8

    def is_locked(self, pool: Mapping[str, str]) -> bool:
        """Whether its clients queue, while most of its sessions wait for locks."""
        locked = self.locked.get((pool["database"], pool["user"]), 0)
        return pool["cl_waiting"] != "0" and 2 * locked > held(pool)


def held(pool: Mapping[str, str]) -> int:
    """From SHOW POOLS: its sessions on the server, with the one that is logging in."""
    return sum(int(pool.get(state, 0)) for state in _SERVER_STATES)


class RoomGauge:
    """Asks at that `place` of libpq. `room` is the last answer; None before the first."""

    def __init__(self, **place: str) -> None:
        self._place = place
        self.room: Room | None = None
        self._asked_at = self._due_at = -math.inf
        self._connections = 0
        self._queues = LockQueues()
        self._asking = threading.Thread()

    def refresh(self, database: str, auth_file: str, pools: Rows, *, closely: bool) -> None:
        """Begin to ask when it is time or clients wait; `closely` also if the room may be less."""
        _, is_connected, longest_wait = count_pools(pools)
        # The server does not show a login that is under way.
        connections = sum(held(pool) - int(pool["sv_login"]) for pool in pools)
        now = time.monotonic()
        if self.room and connections < self.room.own:
            self.room = self.room._replace(own=connections)
        has_changed = _differ(connections, self._connections)
        # Busy pools must hear soon that tenants of another pooler need their connections.
        is_busy = any(pool["cl_waiting"] != "0" and held(pool) > 1 for pool in pools)
        is_tight = is_busy and self.room is not None and connections > self.room.share * 3 // 4
        is_due = longest_wait or (closely and (has_changed or is_tight)) or now >= self._due_at
        is_free = now >= self._asked_at + _APART_SECONDS and not self._asking.is_alive()
        if is_connected and is_due and is_free:
            self._asked_at, self._due_at, self._connections = now, now + _FRESH_SECONDS, connections
            asked = (database, auth_file, connections)
            self._asking = threading.Thread(target=self._ask, args=asked, daemon=True)
            self._asking.start()

    def _ask(self, database: str, auth_file: str, connections: int) -> None:
        place = {**self._place, "dbname": database}
        with suppress(OSError), closing(Session(**place, **_login(auth_file))) as server:
            limit, sessions, poolers, hides_tenants = map(int, server.rows(_COUNT)[0])
            is_shared = bool(hides_tenants) or server.rows(_IS_SHARED) == [["t"]]
            locked: dict[tuple[str, str], int] = {}
            with suppress(OSError):  # the right to see locks was revoked, until the next `up`
                locked = self._queues.standing(server.rows(LOCK_QUEUES))
            before, others = self.room, max(sessions - connections, 0)
            self.room = Room(limit, others, connections, locked, poolers, is_shared)
            if before is None or (is_shared and _differ(before.others, others)):
                self._due_at = -math.inf  # those may be our own, which were just ending


def _differ(first: int, second: int) -> bool:
    return abs(first - second) > max(2, first // 10)


def _login(auth_file: str) -> dict[str, str]:
    role, password = Path(auth_file).read_text("utf-8").rstrip("\n").split(" ", 1)
    return {"user": role[1:-1], "password": password[1:-1].replace('""', '"')}
