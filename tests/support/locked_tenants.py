"""Tenants whose pooled clients all wait, for a migration's locks or for each other."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from itertools import cycle
from threading import Event
from typing import Any

import psycopg

from support.members import eventually

LOGIN = {"password": "a-long-password"}

_ORDERS = b"CREATE TABLE IF NOT EXISTS orders (); GRANT ALL ON orders TO public"
_GROWING_SECONDS = 6
"""The pools take their reserve after 3 s."""
_GROWN_SECONDS = 2
"""Without a new session. A busy machine needs longer for all logins than `_GROWING_SECONDS`."""

Connection = psycopg.Connection[tuple[Any, ...]]


def tenants(names: Sequence[str]) -> dict[str, Any]:
    """The keys of a stack file that give each a role and a database."""
    return {"roles": dict.fromkeys(names, LOGIN), "databases": {name: {} for name in names}}


def refusal(dsn: str, **place: Any) -> str:
    """The error of a login; empty if there is none."""
    try:
        psycopg.connect(dsn, **place).close()
    except psycopg.OperationalError as error:
        return str(error)
    return ""


@contextmanager
def made_by_hand(direct: str, poolers: Sequence[str], names: Sequence[str]) -> Iterator[None]:
    """A role and a database for each. PgBouncer 1.18 learns of new roles only after a moment."""
    with psycopg.connect(direct, autocommit=True) as admin:
        for name in names:
            admin.execute(f"CREATE ROLE {name} LOGIN PASSWORD '{LOGIN['password']}'".encode())
            admin.execute(f"CREATE DATABASE {name} STRATEGY file_copy".encode())
        try:
            last = {"user": names[-1], "dbname": names[-1], **LOGIN}
            eventually(lambda: not any(refusal(pooler, **last) for pooler in poolers), 30)
            yield
        finally:
            for name in names:
                admin.execute(f"DROP DATABASE {name} (FORCE)".encode())
                admin.execute(f"DROP ROLE {name}".encode())


@contextmanager
def busy_tenant(pooled: str, name: str, clients: int = 300, seconds: float = 1) -> Iterator[None]:
    """Its pool never has an unused connection. An error of a client is raised at the end.

    A pool grows only while clients wait for 3 s, which 300 of them do up to 75 connections.
    """
    ended = Event()

    def work() -> None:
        with psycopg.connect(pooled, user=name, dbname=name, autocommit=True, **LOGIN) as client:
            while not ended.is_set():
                client.execute("SELECT pg_sleep(%s)", [seconds], prepare=False)

    with ThreadPoolExecutor(clients) as threads:
        working = [threads.submit(work) for _ in range(clients)]
        try:
            yield
        finally:
            ended.set()
        for worker in working:
            worker.result()


@dataclass(frozen=True)
class Locked:
    admin: Connection
    clients: list[Connection]

    def waiting(self, seconds: float = 0, role: str = "%") -> int:
        """The server's sessions that have waited so long for a lock."""
        asked = """SELECT count(*) FROM pg_stat_activity WHERE usename LIKE %s
            AND wait_event_type = 'Lock' AND query_start < now() - %s * interval '1 s'"""
        return int(self.admin.execute(asked, (role, seconds)).fetchall()[0][0])

    def cancel_first(self) -> None:
        """Cancel the statement of the first client, as its driver would."""
        self.clients[0].cancel_safe(timeout=30)
        assert "canceling statement" in outcome(self.clients[0])


def outcome(client: Connection) -> str:
    """Wait for the end of its statement. Gives the error; empty if there is none."""

    def has_ended() -> bool:
        with suppress(psycopg.OperationalError):  # it was disconnected
            client.pgconn.consume_input()
            return not client.pgconn.is_busy()
        return True

    eventually(has_ended, 30)
    client.pgconn.get_result()
    return client.pgconn.error_message.decode()


@contextmanager
def locked_tenants(
    direct: str,
    poolers: Sequence[str],
    *groups: Sequence[str],
    clients: int = 31,
    database: str = "",
) -> Iterator[Locked]:
    """Each has so many `clients`, spread over the `poolers`. Yields once the pools have grown.

    The tenants of a group are locked together, once the pools of the group before have grown.
    Without a common `database`, each uses its own.
    """
    with ExitStack() as opened:
        locked = Locked(opened.enter_context(psycopg.connect(direct, autocommit=True)), [])
        for names in groups:
            for name in [database] if database else names:
                migration = opened.enter_context(closing(psycopg.connect(direct, dbname=name)))
                migration.execute(_ORDERS)
                migration.commit()
                migration.execute("LOCK TABLE orders")
            first = len(locked.clients)
            for _, pooler in zip(range(clients), cycle(poolers)):
                for name in names:
                    place = {"user": name, "dbname": database or name}
                    locked.clients.append(psycopg.connect(pooler, **place, **LOGIN))
                    opened.callback(locked.clients[-1].close)
            for client in locked.clients[first:]:
                client.pgconn.send_query(b"TABLE orders")
            eventually(partial(locked.waiting, _GROWING_SECONDS, names[0]), 60)
        eventually(lambda: locked.waiting(_GROWN_SECONDS) == locked.waiting(), 60)
        yield locked
