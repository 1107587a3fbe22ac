"""The two sides of an import, and a session in one of their databases."""

from __future__ import annotations

import hashlib
import time
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager
from dataclasses import dataclass, field
from itertools import cycle
from typing import Any

import psycopg
from psycopg import sql

from pgstead import debug_log, redaction
from pgstead.agent.common.urls import ESCAPES
from pgstead.agent.postgres.pgoptions import pgoptions, pin_newer
from pgstead.agent.postgres.role_code import PLANNING
from pgstead.clients.postgres import first_line
from pgstead.clients.postgres.statements import logged_if_failed
from pgstead.clusters.imports.watchdog import Patience, Watchdog
from pgstead.clusters.source import poolers
from pgstead.errors import ClientError, SpecError
from pgstead.spec.source_url import UNQUOTED, libpq_parameters, may_show_password

NAME = "pgstead_import"
"""Of the publication and of pgstead's sessions; the prefix of slots, subscriptions and copies."""

SOURCE, TARGET = "the source", "the target"

READING = {"row_security": "off", "lc_monetary": "C", "xmloption": "content"}
"""With these, a policy that would hide rows is an error, and both sides print a row alike."""

# A program works only if a session that serves it does. The processor time is in proc(5); only
# whole seconds count, which is more than a session needs that just looks.
SESSIONS_WORK = r"""
SELECT pid, (ticks[1]::int8 + ticks[2]::int8) / 100 FROM pg_stat_activity,
  pg_read_file('/proc/' || pid || '/stat', 0, 4096, true) AS stat,
  regexp_match(stat, '\)(?: \S+){11} (\d+) (\d+)') ticks
WHERE backend_type IN ('client backend', 'parallel worker') AND ticks IS NOT NULL"""

_PATIENCE = {
    "connect_timeout": "10",
    "keepalives_idle": "10",
    "keepalives_interval": "5",
    "keepalives_count": "3",
}


class ServerError(ClientError):
    """A statement failed; `code` is its SQLSTATE, if the server sent one.

    Its `subject` are the schema, the domain and the constraint that the server has named.
    """

    subject: tuple[str | None, str | None, str | None] = (None, None, None)
    code: str | None = None

    @property
    def is_passing(self) -> bool:
        """Whether the cause is a lost connection, a deadlock, a lock or a shutdown."""
        return self.code is None or self.code.startswith(("08", "25P03", "40", "55", "57"))


def literal(value: object) -> str:
    """A value as SQL spells it."""
    return sql.Literal(value).as_string()


def own_name(stack: str, database: str) -> str:
    """Of a database's slot and subscription, and of its copy until the cut-over."""
    return f"{NAME}_{hashlib.sha256(f'{stack}/{database}'.encode()).hexdigest()[:16]}"


class Database:
    """A session; each statement is committed by itself unless it is in a `transaction`.

    `computing` are the application's settings, with which written rows are checked and indexed.
    """

    def __init__(self, watchdog: Watchdog, title: str) -> None:
        self.connection, self.watchdog, self.title = watchdog.connection, watchdog, title
        self.computing: Mapping[str, str] = {}

    @contextmanager
    def errors(self) -> Iterator[None]:
        """Turn the driver's errors into `ServerError`; details, which may quote rows, are cut."""
        self.watchdog.asked = time.monotonic()
        try:
            yield
        except psycopg.Error as error:
            failed = ServerError(f"{self.title}: {self.watchdog.verdict or first_line(error)}")
            failed.code, named = error.sqlstate, error.diag
            failed.subject = named.schema_name, named.datatype_name, named.constraint_name
            raise failed from None

    def rows(self, statements: str) -> list[tuple[Any, ...]]:
        """The rows of the last statement, if it gives any."""
        with logged_if_failed(self.title, statements), self.errors():
            cursor = self.connection.execute(statements.encode(), prepare=False)
            while cursor.nextset():
                pass
            return cursor.fetchall() if cursor.description else []

    def column(self, statement: str) -> list[Any]:
        """The first value of each row."""
        return [row[0] for row in self.rows(statement)]

    def value(self, statement: str) -> Any:
        """The first value of the first row; None without rows."""
        return next(iter(self.column(statement)), None)

    @contextmanager
    def transaction(self) -> Iterator[None]:
        """Commit everything within together, or nothing of it."""
        with self.errors(), self.connection.transaction():
            yield

    @contextmanager
    def snapshot(self, exported: str = "") -> Iterator[None]:
        """See the database as it is at the first query, or as that snapshot does."""
        with self.transaction():
            self.rows("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
            if exported:
                self.rows(f"SET TRANSACTION SNAPSHOT {literal(exported)}")
            yield

    @property
    def major(self) -> int:
        """The server's major version."""
        return self.connection.info.server_version // 10_000

    @property
    def encoding(self) -> str:
        """That in which the database stores text."""
        return str(self.connection.info.parameter_status("server_encoding"))

    @property
    def pid(self) -> int:
        """Its process on the server."""
        return self.watchdog.pid

    @property
    def is_superuser(self) -> bool:
        """Whether its login is one."""
        return self.connection.info.parameter_status("is_superuser") == "on"


@dataclass(frozen=True, slots=True)
class Side:
    """A server, by libpq's parameters. `home` is a database there that is never closed.

    Unless it `confirms`, commits wait for no standby. Its sessions have the name `application`.
    """

    title: str
    parameters: Mapping[str, str] = field(repr=False)
    home: str = ""
    patience: Patience = field(default_factory=Patience)
    confirms: bool = True
    application: str = NAME

    @contextmanager
    def database(self, name: str, **more: str) -> Iterator[Database]:
        """A session in that database. Raises `ServerError`."""
        title = f"{self.title}, database {name}"
        commit = "on" if self.confirms else "local"
        own = pgoptions(0, synchronous_commit=commit, **READING, **PLANNING)
        given: dict[str, Any] = {
            **_PATIENCE,
            **self.parameters,
            "dbname": name,
            "application_name": self.application,
            "options": f"{self.parameters.get('options', '')} {own}",
            "client_encoding": "UTF8",
            **more,
        }
        with debug_log.call(f"log in to {self.title}"):
            try:
                connection = psycopg.connect(
                    autocommit=True, cursor_factory=psycopg.ClientCursor, **given
                )
            except psycopg.Error as error:
                if poolers.has_refused(str(error)):
                    raise self._behind_pooler() from None
                if may_show_password(self.parameters):
                    raise ServerError(f"{self.title}: {UNQUOTED}") from None
                raise ServerError(f"{title}: {first_line(error)}") from None
        beside = {**given, "dbname": self.home or name, "replication": None}
        watchdog = Watchdog(connection, beside, self.patience)
        with closing(connection), watchdog.watching():
            session = Database(watchdog, title)
            ((is_direct, watchdog.pid),) = session.rows(
                pin_newer(session.major) + poolers.IS_DIRECT
            )
            if not is_direct and "options" not in more:
                raise self._behind_pooler()
            yield session

    def _behind_pooler(self) -> ServerError:
        return ServerError(f"{self.title} {poolers.REASON}", hint=poolers.HINT)

    def __str__(self) -> str:
        """Where it is."""
        hosts, ports = (self.parameters.get(one, "").split(",") for one in ("host", "port"))
        places = zip(hosts, cycle(ports), strict=False)
        return ",".join(f"{host}:{port}" if port else host for host, port in places)


def source_of(url: str) -> Side:
    """The source that a URL or a connection string names. Raises `SpecError`."""
    example = "write it as postgresql://USER:PASSWORD@HOST:5432/DATABASE"
    redaction.remember([url])
    try:
        given = libpq_parameters(url)
    except ValueError as error:
        raise SpecError(f"the source's URL cannot be read: {error}", hint=example) from None
    redaction.remember([given.get("password", ""), given.get("sslpassword", "")])
    for key in ("host", "user"):
        if not given.get(key):
            raise SpecError(f"the source's URL names no {key}", hint=f"{example}; {ESCAPES}")
    if "," in given["host"]:
        given.setdefault("target_session_attrs", "primary")
    return Side(SOURCE, given)
