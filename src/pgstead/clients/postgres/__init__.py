"""The client of PostgreSQL, in a file for each subject; psycopg is imported on first connection."""

from pgstead.clients.postgres.client import (
    PostgresClient,
    answers,
    connect,
    connect_with_any,
    prepare,
)
from pgstead.clients.postgres.databases import INVALID_DATABASE, DatabaseSeen, locale_name
from pgstead.clients.postgres.logins import (
    CONNECT_SECONDS,
    SERVER_MESSAGE_MARK,
    STATEMENT_SECONDS,
    Denied,
    Login,
    WrongPassword,
    first_line,
    verified,
)
from pgstead.clients.postgres.replication import LogicalSlot
from pgstead.clients.postgres.roles import FIRST_WITH_GRANTORS, RoleSeen, matching
from pgstead.clients.postgres.settings import AccessLine, Configuration, Line, Parameter

__all__ = [
    "CONNECT_SECONDS",
    "FIRST_WITH_GRANTORS",
    "INVALID_DATABASE",
    "SERVER_MESSAGE_MARK",
    "STATEMENT_SECONDS",
    "AccessLine",
    "Configuration",
    "DatabaseSeen",
    "Denied",
    "Line",
    "LogicalSlot",
    "Login",
    "Parameter",
    "PostgresClient",
    "RoleSeen",
    "WrongPassword",
    "answers",
    "connect",
    "connect_with_any",
    "first_line",
    "locale_name",
    "matching",
    "prepare",
    "verified",
]
