"""Running statements in one PostgreSQL session: transactions, timeouts and errors."""

from __future__ import annotations

import math
import re
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Any, LiteralString, Self

from pgstead import debug_log
from pgstead.agent.common.sql import quote_ident
from pgstead.clients.postgres import logins
from pgstead.clients.postgres.logins import CONNECT_SECONDS, Login, first_line, open_connection
from pgstead.clients.postgres.progress import StatementProgress
from pgstead.errors import ClientError
from pgstead.pem_files import pem_file
from pgstead.waiting import waiting_for

if TYPE_CHECKING:
    import psycopg

BUSY_CONNECT_SECONDS = 15
FIRST_TO_CHECK_CLIENTS = 140000
DUPLICATE = ("42710", "42P04")
IN_USE = "55006"

_BEFORE_VALUES = re.compile(r"[A-Za-z_\s.,(*]{0,80}")


class AlreadyExists(ClientError):
    """The role or database to create exists already."""


@contextmanager
def logged_if_failed(server: str, statement: str | bytes) -> Iterator[None]:
    """The debug log gets only the statement's first words, which end before any value."""
    text = statement.decode(errors="replace") if isinstance(statement, bytes) else statement
    beginning = _BEFORE_VALUES.match(text)
    with debug_log.call(f"{server}: {beginning[0] if beginning else ''} ...") as call:
        call.outcome = None
        yield


class Statements:
    """One connection, each statement committed by itself unless in a `transaction`."""

    def __init__(self, connection: psycopg.Connection[Any], login: Login) -> None:
        self._connection = connection
        self._login = login

    @classmethod
    @contextmanager
    def connect(
        cls, login: Login, *, seconds: int = CONNECT_SECONDS, as_wal_sender: bool = False
    ) -> Iterator[Self]:
        """A connection for the length of a `with`; `as_wal_sender` also takes replication commands.

        Raises `Denied` if the server refuses the login, `WrongPassword` where that is for the
        password, `ClientError` if it cannot be reached, its certificate is not the one expected,
        or a statement fails.
        """
        with (
            pem_file(login.ca) as ca,
            open_connection(login, ca, seconds, as_wal_sender=as_wal_sender) as connection,
        ):
            yield cls(connection, login)

    @property
    def version(self) -> int:
        """The server's version as a number: 15.18 is 150018."""
        return self._connection.info.server_version

    def rows(self, sql: LiteralString, *values: object) -> list[tuple[Any, ...]]:
        """The rows of a statement; none if it gives no rows."""
        with self._client_errors(sql):
            cursor = self._connection.execute(sql, values or None)
            return cursor.fetchall() if cursor.description else []

    def texts(self, statement: str) -> list[str]:
        """The one row of a statement as the server sends it; NULL is an empty text."""
        with self._client_errors(statement):
            result = self._connection.execute(statement.encode(), prepare=False).pgresult
        assert result is not None  # noqa: S101 - the statement has run
        return [(result.get_value(0, column) or b"").decode() for column in range(result.nfields)]

    def last_value(self, statements: str) -> Any:
        """The one value that the last of several statements gives; they are one transaction."""
        with self._client_errors(statements):
            cursor = self._connection.execute(statements.encode(), prepare=False)
            while cursor.nextset():
                pass
            return cursor.fetchall()[0][0]

    def run(self, statement: str) -> None:
        """Run a statement that gives no rows, and in which everything is quoted already."""
        with self._client_errors(statement):
            self._connection.execute(statement.encode(), prepare=False)

    @contextmanager
    def transaction(self, *, flush: bool = True) -> Iterator[None]:
        """Commit everything within together, or nothing of it; raises `ClientError`.

        Without `flush` the commit waits neither for the disk nor for a standby: for changes
        that a later commit of the same session makes durable.
        """
        with self._client_errors("transaction"), self._connection.transaction():
            if not flush:
                self._connection.execute("set local synchronous_commit to off")
            yield

    def commit_locally(self) -> None:
        """Do not wait for standbys from now on: commits may be lost with this server."""
        self.rows("set synchronous_commit to local")

    @contextmanager
    def searching(self, search_path: str) -> Iterator[None]:
        """Use another search path, for statements that name no function and no operator."""
        self.rows("select pg_catalog.set_config('search_path', %s, false)", search_path)
        try:
            yield
        finally:
            with suppress(ClientError):  # a broken connection has no settings
                self.rows("reset search_path")

    def unhurried(self) -> None:
        """Turn off the statement timeout for the rest of this session."""
        from pgstead.clients.postgres.bounded import BoundedConnection  # noqa: PLC0415

        self.rows("set statement_timeout to 0")
        if isinstance(self._connection, BoundedConnection):
            self._connection.is_unhurried = True

    @contextmanager
    def patiently(self, what: str) -> Iterator[None]:
        """Run statements whose work grows with the data, for as long as they make progress.

        `what` fits after "waiting for". Nothing is cancelled once it has its locks: if pgstead
        gives up or is interrupted, the server completes the statement by itself.
        """
        from pgstead.clients.postgres.bounded import BoundedConnection  # noqa: PLC0415

        def rows_of_second_session(sql: LiteralString, pid: int) -> list[tuple[Any, ...]]:
            with Statements.connect(self._login, seconds=BUSY_CONNECT_SECONDS) as second:
                return second.rows(sql, pid)

        connection = self._connection
        assert isinstance(connection, BoundedConnection)  # noqa: S101 - as `connect` makes it
        settings = {"statement_timeout": "0", "lock_timeout": f"{logins.STATEMENT_SECONDS}s"}
        if self.version >= FIRST_TO_CHECK_CLIENTS:
            settings["client_connection_check_interval"] = "0"
        self.rows("; ".join(f"set {name} to '{value}'" for name, value in settings.items()))
        with waiting_for(what, math.inf) as shown:
            progress = StatementProgress(connection.info.backend_pid, rows_of_second_session, shown)
            connection.has_moved = progress.has_moved
            try:
                yield
            except ClientError as error:
                if not progress.obstacle:
                    raise
                raise type(error)(
                    f"{error.message} (waiting for {what}: {progress.obstacle})",
                    hint="run the same command again to continue",
                ) from None
            finally:
                connection.has_moved = None
                with suppress(ClientError):  # a broken connection has no settings
                    self.rows("; ".join(f"reset {name}" for name in settings))

    def _execute(self, statement: LiteralString, *names: str) -> None:
        """Run a statement, with identifiers for its `{}`."""
        self.run(statement.format(*map(quote_ident, names)))

    @contextmanager
    def _client_errors(self, statement: str) -> Iterator[None]:
        import psycopg  # noqa: PLC0415 - heavy, and loaded by now

        with logged_if_failed(str(self._login), statement):
            try:
                yield
            except psycopg.Error as error:
                raise self._error(error) from None

    def _error(self, error: psycopg.Error) -> ClientError:
        if error.sqlstate == IN_USE and "accessed by other users" in str(error):
            hint = "`pgstead inspect activity --all` lists their sessions: end those, and try again"
            return ClientError(f"{self._login}: {first_line(error)}", hint=hint)
        kind = AlreadyExists if error.sqlstate in DUPLICATE else ClientError
        return kind(f"{self._login}: {first_line(error)}")
