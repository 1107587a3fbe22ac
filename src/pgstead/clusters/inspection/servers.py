"""Ask all servers of a stack at once, also when they are full, locked or frozen.

A server gets one connection at a time: it may have only three reserved for superusers, and Patroni
may need one.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import partial
from typing import Any, LiteralString, cast

from pgstead import deadline
from pgstead.clients.postgres import CONNECT_SECONDS, INVALID_DATABASE, PostgresClient
from pgstead.clusters.groups import Previous
from pgstead.clusters.inspection import texts
from pgstead.clusters.postgres.content import HOME
from pgstead.clusters.postgres.provider import Target, connected
from pgstead.errors import ClientError, NotReady
from pgstead.redaction import redact
from pgstead.waiting import wait

FULL = "too many clients"

SETTINGS = """
set pg_stat_statements.track = none;
set lock_timeout = '200ms';
set jit = off;
set client_encoding = SQL_ASCII
"""
"""With SQL_ASCII, texts arrive as bytes: a server shows the statements of all its databases, each
in that one's encoding, valid or not."""

DATABASES = """
select oid, datname, datallowconn, datconnlimit, oid in (
         select case locktype when 'object' then objid else database end from pg_locks
          where mode = 'AccessExclusiveLock'
            and (classid = 'pg_database'::regclass and locktype = 'object'
                 or locktype = 'relation' and relation < 16384))
  from pg_database where datname not in ('template0', 'template1') order by datname
"""
"""A login waits for a lock on its database or on a catalog, whatever its `lock_timeout` is."""


@dataclass(frozen=True, slots=True)
class Database:
    """`closed` says why one cannot connect to it; empty if one can."""

    oid: int
    name: str
    closed: str = ""

    @property
    def shown(self) -> str:
        return texts.printable(self.name)


@dataclass(frozen=True, slots=True)
class Reader:
    """A connection whose texts are bytes."""

    client: PostgresClient

    def rows(self, sql: str | bytes, *values: object) -> list[tuple[Any, ...]]:
        """The rows of a statement, which is bytes if it has a name that the server has quoted."""
        return self.client.rows(cast("LiteralString", sql), *values)

    def encoding(self) -> bytes:
        """That of the connection's database."""
        return bytes(self.rows("show server_encoding")[0][0])

    def databases(self) -> list[Database]:
        """All but PostgreSQL's own templates."""
        found = []
        for oid, name, allows, limit, locked in self.rows(DATABASES):
            reasons = {
                "it is invalid": limit == INVALID_DATABASE,
                "it allows no connections": not allows,
                "it or its catalog is locked": locked,
            }
            closed = next((reason for reason, applies in reasons.items() if applies), "")
            found.append(Database(oid, texts.decoded(name), closed))
        return found


@dataclass(frozen=True, slots=True)
class Server:
    """The PostgreSQL on one machine."""

    machine: str
    target: Target
    previous: Previous

    @contextmanager
    def reading(self, database: str = HOME) -> Iterator[Reader]:
        """A connection as superuser. Raises `ClientError`."""
        with ExitStack() as closing:

            def attempt() -> PostgresClient | None:
                try:
                    made = connected(self.target, self.machine, self.previous, database=database)
                    return closing.enter_context(made)
                except ClientError as error:
                    if FULL not in error.message:
                        raise
                    return None  # our last connection may still hold its place

            try:
                client = wait(attempt, deadline=CONNECT_SECONDS, what="a free connection")
            except NotReady:
                raise ClientError("even the connections for superusers are taken") from None
            client.rows(SETTINGS)
            yield Reader(client)


@dataclass(frozen=True, slots=True)
class Unanswered:
    """A server that is missing from a result, and why."""

    machine: str
    reason: str

    def __str__(self) -> str:
        return f"{self.machine} is left out: {self.reason}"


def reason(error: ClientError) -> str:
    """What went wrong, without the address that the message begins with."""
    text = error.message
    if text.startswith("postgresql://"):
        text = text.partition(": ")[2].rpartition("failed: ")[2]
    return texts.printable(redact(text))


def ask_servers[T](
    servers: Sequence[Server], ask: Callable[[Server], T], seconds: float
) -> tuple[dict[str, T], tuple[Unanswered, ...]]:
    """The answers by machine, and who gave none in time. Raises `ClientError` if nobody did."""
    answers: dict[str, T] = {}
    missing = []
    late = f"no answer within {round(min(seconds, deadline.left())):g} s"
    asked = {server.machine: deadline.Question(partial(ask, server), seconds) for server in servers}
    for machine, question in asked.items():
        if not question.is_answered():
            missing.append(Unanswered(machine, late))
            continue
        try:
            answers[machine] = question.answer()
        except ClientError as error:
            missing.append(Unanswered(machine, reason(error)))
    if not answers:
        reasons = "; ".join(f"{one.machine}: {one.reason}" for one in missing)
        raise ClientError(f"no PostgreSQL server answers ({reasons})", hint="see `pgstead status`")
    return answers, tuple(missing)
