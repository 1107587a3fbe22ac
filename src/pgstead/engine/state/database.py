"""The database with the state: SQLite by default, PostgreSQL for teams.

Every statement commits by itself, unless it is part of a `transaction`. All errors become
`StateError`, without passwords.
"""

from __future__ import annotations

import contextlib
import os
import re
import sqlite3
import threading
import weakref
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Literal

import sqlalchemy as sa
from sqlalchemy.exc import DBAPIError, SQLAlchemyError

from pgstead.engine.state.url import FOLDER, parse_url, sqlite_file
from pgstead.errors import StateError

BUSY_SECONDS = 15
"""Seconds that a write to SQLite waits for other processes."""

CONNECT_SECONDS = 10


class Database:
    """An open database; safe to use from several threads.

    `where` names it in messages, without a password. `path` is SQLite's file, None for
    PostgreSQL and for a database in memory.
    """

    def __init__(self, url: str) -> None:
        """Raises `StateError` for a URL of another kind; connects at the first use."""
        self.kind: Literal["sqlite", "postgresql"]
        self.path: Path | None = None
        self._guard = threading.RLock()
        self._url = parse_url(url)
        if self._url.get_backend_name() == "sqlite":
            self.kind = "sqlite"
            self.path = sqlite_file(url)
            self.where = str(self.path) if self.path else "memory"
            self._engine = _sqlite(self.path)
        else:
            self.kind = "postgresql"
            self.where = _without_password(self._url)
            self._engine = _postgresql(self._url)
        # A question that nobody waits for any more may still read after `close`.
        weakref.finalize(self, self._engine.pool.dispose)

    def exists(self) -> bool:
        """Whether SQLite's file is there; a PostgreSQL database is taken to exist."""
        if self.path is None:
            return self.kind == "postgresql"
        with self.explained():
            try:
                return self.path.stat().st_size > 0
            except FileNotFoundError:
                return False

    def make_file(self) -> None:
        """Make SQLite's file, for its owner alone, in a folder for its owner alone."""
        if self.path is None:
            return
        with self.explained():
            _make_folder(self.path.parent)
            os.close(os.open(self.path, os.O_RDWR | os.O_CREAT, 0o600))
        # The mode is stored in the file, so a command that only reads must not set it.
        with self.reading() as connection:
            connection.exec_driver_sql("PRAGMA journal_mode = WAL")

    def read(self, statement: sa.Executable, **parameters: Any) -> list[sa.Row[Any]]:
        """All rows of a query."""
        with self._guard, self.explained(), self._engine.connect() as connection:
            return list(connection.execute(statement, parameters).all())

    def write(self, statement: sa.Executable, **parameters: Any) -> sa.CursorResult[Any]:
        """Run one statement that changes rows; it is there for good when this returns."""
        with self._guard, self.explained(), self._engine.connect() as connection:
            return connection.execute(statement, parameters)

    def insert(self, statement: sa.Executable, **parameters: Any) -> int:
        """Insert one row; the number it was given."""
        with self._guard, self.explained(), self._engine.connect() as connection:
            key = connection.execute(statement, parameters).inserted_primary_key
            return int(key[0]) if key else 0

    @contextlib.contextmanager
    def reading(self) -> Iterator[sa.Connection]:
        """A connection for several queries that need not agree with each other."""
        with self._guard, self.explained(), self._engine.connect() as connection:
            yield connection

    @contextlib.contextmanager
    def transaction(self) -> Iterator[sa.Connection]:
        """All or nothing; other writers to SQLite wait until it ends."""
        begin = "BEGIN IMMEDIATE" if self.kind == "sqlite" else "BEGIN"
        with self._guard, self.explained(), self._engine.connect() as connection:
            connection.exec_driver_sql(begin)
            try:
                yield connection
                connection.exec_driver_sql("COMMIT")
            except BaseException:
                # SQLite ends some failed transactions (a full disk) by itself.
                with contextlib.suppress(SQLAlchemyError):
                    connection.exec_driver_sql("ROLLBACK")
                raise

    @contextlib.contextmanager
    def explained(self) -> Iterator[None]:
        """Turn errors of the database and of the file system into `StateError`."""
        try:
            yield
        except (SQLAlchemyError, sqlite3.Error, OSError) as error:
            secret = str(self._url.password or self._url.query.get("password") or "")
            # Not chained: a driver's own words may hold the password.
            raise explain(error, self.where, secret=secret) from None

    def copy_to(self, target: Path) -> None:
        """Write SQLite's whole content into a new file, for its owner alone."""
        with self._guard, self.explained(), self._engine.connect() as connection:
            os.close(os.open(target, os.O_RDWR | os.O_CREAT | os.O_EXCL, 0o600))
            connection.exec_driver_sql("VACUUM INTO ?", (str(target),))

    def connect_alone(self, application: str) -> sa.Connection:
        """A connection to PostgreSQL outside the pool, known to the server by that name.

        A dead network shows within about ten seconds. Closing it really ends it.
        """
        options: dict[str, str | int] = {
            "application_name": application,
            "keepalives_idle": 5,
            "keepalives_interval": 2,
            "keepalives_count": 2,
            "tcp_user_timeout": 10_000,
        }
        with self.explained():
            return _postgresql(self._url, pool=sa.NullPool, **options).connect()

    def close(self) -> None:
        """Close all connections."""
        self._engine.pool.dispose()


def _without_password(url: sa.URL) -> str:
    shown = url.set(drivername="postgresql", query={})
    return shown.render_as_string(hide_password=True)


def _sqlite(path: Path | None) -> sa.Engine:
    options: dict[str, Any] = {"check_same_thread": False, "timeout": BUSY_SECONDS}
    pool = sa.QueuePool if path else sa.StaticPool
    engine = sa.create_engine(
        sa.URL.create("sqlite", database=str(path) if path else None),
        poolclass=pool,
        connect_args=options,
        isolation_level="AUTOCOMMIT",
        hide_parameters=True,
    )
    sa.event.listen(engine, "connect", _prepare_sqlite)
    return engine


def _prepare_sqlite(connection: Any, _record: object) -> None:
    connection.isolation_level = None
    # With WAL, NORMAL loses no consistency, only the last writes of a machine that lost power;
    # a step whose end was lost is found done, or run again.
    connection.execute("PRAGMA synchronous = NORMAL")
    # On macOS, fsync alone leaves the order of writes to the drive's cache (fsync(2)).
    connection.execute("PRAGMA fullfsync = ON")


def _postgresql(
    url: sa.URL, *, pool: type[sa.Pool] = sa.QueuePool, **options: str | int
) -> sa.Engine:
    defaults: dict[str, str | int] = {
        "connect_timeout": CONNECT_SECONDS,
        "application_name": "pgstead",
    }
    given = {key: value for key, value in url.query.items() if isinstance(value, str)}
    arguments: dict[str, Any] = {"pool_pre_ping": True} if pool is sa.QueuePool else {}
    return sa.create_engine(
        url,
        poolclass=pool,
        connect_args={**defaults, **given, **options},
        isolation_level="AUTOCOMMIT",
        hide_parameters=True,
        **arguments,
    )


def _make_folder(folder: Path) -> None:
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    ignore = folder / ".gitignore"
    if folder.name == FOLDER and not ignore.exists():
        ignore.write_text("*\n", encoding="utf-8")


_KNOWN = (
    # (a pattern in the driver's words, what is wrong, what to do)
    (
        "disk is full|no space left",
        "the disk is full: cannot write the state {where}",
        "free some disk space and run the same command again; what was recorded is kept",
    ),
    (
        "file is not a database",
        "the state {where} is not a database",
        "move this file away, then restore a backup, or use `pgstead state import`",
    ),
    (
        "malformed",
        "the state {where} is damaged",
        "restore a backup, or use `pgstead state import`",
    ),
    (
        "database is locked",
        "another process is writing to the state {where}",
        "wait until it has finished, then run the same command again",
    ),
    (
        "to terminate",
        "no permission to end the session that holds the lock in {where}",
        "ask the user whose session it is, or a superuser, to end it",
    ),
    (
        "permission denied",
        "no permission to read the state {where}",
        "run the command as the user who owns it, or change its permissions",
    ),
    (
        "readonly database",
        "no permission to write the state {where}",
        "run the command as the user who owns it, or change its permissions",
    ),
    (
        "unable to open database file",
        "cannot open the state {where}",
        "check that its folder exists, and that you may read and write it",
    ),
    (
        "authentication failed",
        "PostgreSQL did not accept the user or the password for the state {where}",
        "check the user and the password in the state's URL, or in the passfile",
    ),
    (
        "no password supplied",
        "PostgreSQL needs a password for the state {where}",
        "add it to the state's URL, PGPASSWORD or a passfile",
    ),
    (
        "does not exist",
        "cannot use the state {where}: {detail}",
        "create what is missing, or correct the state's URL",
    ),
    (
        "connection",
        "cannot connect to the state {where}: {detail}",
        "check that PostgreSQL is running there and accepts connections from here",
    ),
)


def explain(error: Exception, where: str, *, secret: str | None = None) -> StateError:
    """The `StateError` that tells a user about `error` of the state at `where`.

    `secret` is cut out of the driver's words.
    """
    detail = _detail(error)
    if secret:
        detail = detail.replace(secret, "***")
    for pattern, message, hint in _KNOWN:
        if re.search(pattern, detail.lower()):
            return StateError(message.format(where=where, detail=detail), hint=hint)
    return StateError(f"cannot use the state {where}: {detail}")


def _detail(error: Exception) -> str:
    original = error.orig if isinstance(error, DBAPIError) else error
    if isinstance(original, sqlite3.Error):
        return str(original)
    if isinstance(original, OSError):
        return f"{original.strerror or original}"
    if primary := getattr(getattr(original, "diag", None), "message_primary", None):
        return str(primary)  # psycopg's, without the statement and its position
    lines = [line.strip() for line in str(original).splitlines() if line.strip()]
    return lines[-1] if lines else type(original).__name__
