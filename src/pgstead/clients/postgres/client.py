"""The PostgreSQL client, and the ways to connect it."""

from __future__ import annotations

from collections.abc import Collection
from contextlib import AbstractContextManager, suppress
from dataclasses import replace

from pgstead.clients.postgres.databases import DatabaseStatements
from pgstead.clients.postgres.logins import CONNECT_SECONDS, Denied, Login, WrongPassword
from pgstead.clients.postgres.replication import ReplicationStatements
from pgstead.clients.postgres.roles import RoleStatements
from pgstead.clients.postgres.sessions import SessionStatements
from pgstead.clients.postgres.settings import SettingStatements
from pgstead.errors import ClientError


class PostgresClient(
    RoleStatements, DatabaseStatements, SettingStatements, ReplicationStatements, SessionStatements
):
    """One session in PostgreSQL. Every method raises `ClientError` if its statement fails."""


connect = PostgresClient.connect


def connect_with_any(
    login: Login,
    earlier: Collection[str],
    *,
    seconds: int = CONNECT_SECONDS,
    as_wal_sender: bool = False,
) -> AbstractContextManager[PostgresClient]:
    """Connect to a server that may still have one of the `earlier` passwords."""

    def accepted(password: str) -> bool:
        with suppress(WrongPassword), connect(replace(login, password=password), seconds=seconds):
            return True
        return False

    *others, last = dict.fromkeys((login.password, *earlier))
    password = next(filter(accepted, others), last)
    return connect(replace(login, password=password), seconds=seconds, as_wal_sender=as_wal_sender)


def answers(login: Login) -> bool:
    """Whether the server accepts connections; one that refuses this login counts."""
    try:
        with connect(login):
            return True
    except Denied:
        return True
    except ClientError:
        return False


def prepare() -> None:
    """Import psycopg ahead of the first connection, since that takes a tenth of a second."""
    import psycopg  # noqa: F401, PLC0415 - that is the work
