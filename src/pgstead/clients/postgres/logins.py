"""Logging in to PostgreSQL over TLS, verified in full, and the reasons for a refusal."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any
from urllib.parse import quote

from pgstead import debug_log
from pgstead.agent.postgres.pgoptions import PINNED, pgoptions, pin_newer
from pgstead.agent.postgres.reserve import (
    AS_WAL_SENDER,
    NO_CONNECTION_LEFT,
    NOT_READY,
    PASSING_REFUSALS,
)
from pgstead.connection import host_port
from pgstead.deadline import stretch
from pgstead.errors import ClientError, NotReady
from pgstead.waiting import wait

if TYPE_CHECKING:
    import psycopg


CONNECT_SECONDS = 3
STATEMENT_SECONDS = 30
"""For a statement; for one that runs `patiently`, only for each of its locks."""

INVALID_AUTHORIZATION = ("28P01", "28000")

SERVER_MESSAGE_MARK = ":  "
"""Follows the severity in a server's messages, which may be in any language; libpq's own errors
have one blank (pqBuildErrorMessage3 in fe-protocol3.c)."""


class Denied(ClientError):
    """The server answered, and refuses this login."""


class WrongPassword(Denied):
    """The server refused the user or its password."""


@dataclass(frozen=True, slots=True)
class Login:
    """Where and as whom to connect. `ca` is PEM."""

    host: str
    port: int
    user: str
    password: str = field(repr=False)
    ca: str = field(repr=False)
    database: str = "postgres"

    def __str__(self) -> str:
        """For errors: everything but the secrets."""
        user, database = quote(self.user, safe=""), quote(self.database, safe="")
        return f"postgresql://{user}@{host_port(self.host, self.port)}/{database}"


def verified(login: Login, ca: str, seconds: int) -> dict[str, Any]:
    """Libpq's parameters for a login over TLS, verified in full; `ca` is a file."""
    return {
        "host": login.host,
        "port": login.port,
        "user": login.user,
        "password": login.password,
        "dbname": login.database,
        "sslmode": "verify-full",
        "sslrootcert": ca,
        "sslcert": "/nonexistent",  # never a certificate that lies in the home folder
        "connect_timeout": seconds * stretch(),
    }


def open_connection(
    login: Login, ca: str, seconds: int, *, as_wal_sender: bool = False
) -> psycopg.Connection[Any]:
    """Connect, and retry within the same `seconds` while the server is starting up.

    If the server has no connection left, the slot of a WAL sender is used.
    """
    import psycopg  # noqa: PLC0415 - heavy: a tenth of a second

    from pgstead.clients.postgres.bounded import BoundedConnection  # noqa: PLC0415

    last_error: list[str] = []
    major = 0
    simple_protocol = {"cursor_factory": psycopg.ClientCursor, "prepare_threshold": None}
    wal_sender: dict[str, Any] = {**AS_WAL_SENDER, **simple_protocol} if as_wal_sender else {}

    def attempt() -> psycopg.Connection[Any] | None:
        nonlocal major
        try:
            connection = BoundedConnection.connect(
                **verified(login, ca, seconds),
                application_name="pgstead",
                options=pgoptions(major, statement_timeout=f"{STATEMENT_SECONDS}s"),
                client_encoding=PINNED["client_encoding"],  # PGCLIENTENCODING overrides options
                autocommit=True,
                **wal_sender,
            )
        except psycopg.OperationalError as error:
            if wal_sender and isinstance(_refusal(login, error), WrongPassword):
                raise _refusal(login, error) from None
            if wal_sender:
                raise ClientError(
                    f"{login}: {last_error[0] if last_error else first_line(error)}"
                ) from None
            if NO_CONNECTION_LEFT in str(error):
                last_error[:] = [first_line(error)]
                wal_sender.update(AS_WAL_SENDER, **simple_protocol)
                return attempt()
            if not any(text in str(error) for text in NOT_READY):
                raise _refusal(login, error) from None
            last_error[:] = [first_line(error)]
            return None
        try:
            major = connection.info.server_version // 10_000
            connection.execute(pin_newer(major))
        except psycopg.Error as error:  # such a timeout was faster: the next options turn it off
            connection.close()
            last_error[:] = [first_line(error)]
            return None
        return connection

    with debug_log.call(str(login)) as call:
        call.outcome = "logged in"
        try:
            return wait(attempt, deadline=seconds, what=f"{login} to start")
        except NotReady:
            raise ClientError(f"{login}: {last_error[0]}") from None


def _refusal(login: Login, error: psycopg.OperationalError) -> ClientError:
    message = first_line(error)
    if (error.sqlstate or "") in INVALID_AUTHORIZATION or "authentication failed" in message:
        return WrongPassword(f"{login}: {message}")
    denied = SERVER_MESSAGE_MARK in message and not any(
        text in message for text in PASSING_REFUSALS
    )
    return (Denied if denied else ClientError)(f"{login}: {message}")


def first_line(error: BaseException) -> str:
    """The first line of a driver's error; further lines may quote statements and rows."""
    return next((line.strip() for line in str(error).splitlines() if line.strip()), repr(error))
