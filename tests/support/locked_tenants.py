"""Tenants whose pooled clients all wait for a migration's locks, from the same moment on."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from itertools import cycle
from typing import Any

import psycopg

from support.members import eventually

LOGIN = {"password": "a-long-password"}

Connection = psycopg.Connection[tuple[Any, ...]]


def tenants(names: Sequence[str]) -> dict[str, Any]:
    """The keys of a stack file that give each a role and a database."""
    return {"roles": dict.fromkeys(names, LOGIN), "databases": {name: {} for name in names}}


@dataclass(frozen=True)
class Locked:
    admin: Connection
    clients: list[Connection]

    def waiting(self, seconds: float = 0) -> int:
        """The server's sessions that have waited so long for a lock."""
        asked = """SELECT count(*) FROM pg_stat_activity
            WHERE wait_event_type = 'Lock' AND query_start < now() - %s * interval '1 s'"""
        return int(self.admin.execute(asked, (seconds,)).fetchall()[0][0])

    def cancel_first(self) -> None:
        """Cancel the statement of the first client, as its driver would."""
        client = self.clients[0].pgconn
        self.clients[0].cancel_safe(timeout=30)

        def has_ended() -> bool:
            client.consume_input()
            return not client.is_busy()

        eventually(has_ended, 30)
        result = client.get_result()
        assert result is not None
        assert b"canceling statement" in result.error_message


@contextmanager
def locked_tenants(
    direct: str, poolers: Sequence[str], names: Sequence[str], clients: int = 31
) -> Iterator[Locked]:
    """Each has so many `clients`, spread over the `poolers`. Yields once the pools have grown."""
    with ExitStack() as opened:
        admin = opened.enter_context(psycopg.connect(direct, autocommit=True))
        for name in names:
            migration = opened.enter_context(psycopg.connect(direct, dbname=name))
            migration.execute("CREATE TABLE IF NOT EXISTS orders (); GRANT ALL ON orders TO public")
            migration.commit()
            migration.execute("LOCK TABLE orders")
        locked = Locked(admin, [])
        for _, pooler in zip(range(clients), cycle(poolers)):
            for name in names:
                locked.clients.append(psycopg.connect(pooler, user=name, dbname=name, **LOGIN))
                opened.callback(locked.clients[-1].close)
        for client in locked.clients:
            client.pgconn.send_query(b"TABLE orders")
        eventually(lambda: locked.waiting(7) > 0, 60)  # the pools take their reserve after 3 s
        yield locked
