"""Tells the sessions and statements of the cluster itself from those of its users."""

import re

_OWN_APPLICATIONS = re.compile(r"Patroni( |$)|pgstead($|-agent$| metrics$)|pgBackRest ")
"""They count for the superuser only: any client can choose its name."""

_OWN_ROLES = ("pgbouncer", "pg_monitor")
"""The pooler looks up passwords as the first, and the exporter takes on the second."""

_HOUSEKEEPING = re.compile(
    r"\bpg_(?!sleep)|^\s*(?:set|show)\b|^select (?:\$1|\?);?$", re.IGNORECASE
)
"""What Patroni and pgstead ask as superuser, several times a second."""

OWN_BEGINNING = re.compile(r"\s*SET (?:LOCAL pg_stat_statements\.track|idle_session_timeout)\b")
"""Of statements that pgstead sends as superuser in sessions without its name."""


def is_own_session(role: str, application: str, superuser: str) -> bool:
    return role in _OWN_ROLES or (role == superuser and bool(_OWN_APPLICATIONS.match(application)))


def is_own_statement(role: str, statement: str, superuser: str) -> bool:
    """A guess, since pg_stat_statements does not know the application."""
    return role in _OWN_ROLES or (role == superuser and bool(_HOUSEKEEPING.search(statement)))
