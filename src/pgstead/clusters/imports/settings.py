"""The settings with which the source's sessions begin."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from pgstead.agent.common.sql import quote_ident
from pgstead.clusters.imports.sides import Database, ServerError, literal

_STORED = """
SELECT CASE WHEN setrole <> 0 THEN pg_get_userbyid(setrole)::text END, unnest(setconfig)
FROM pg_db_role_setting LEFT JOIN pg_database d ON d.oid = setdatabase
WHERE datname IS NOT DISTINCT FROM {database}"""

_OF_THE_MACHINE = ("default_tablespace", "temp_tablespaces")


@dataclass(frozen=True, slots=True)
class Setting:
    """A value for the sessions of a role, or without one for all."""

    role: str | None
    name: str
    value: str


def stored(server: Database, database: str | None = None) -> list[Setting]:
    """What ALTER ROLE and ALTER DATABASE have set for that database, or without one for all."""
    rows = server.rows(_STORED.format(database=literal(database)))
    return [Setting(role, *text.split("=", 1)) for role, text in rows]


def give(server: Database, settings: Sequence[Setting], database: str | None = None) -> list[str]:
    """Store them for that database, or without one for all; returns those that are refused."""
    return [
        f"{one.name} of {one.role or 'the database'}"
        for one in settings
        if not _store(server, one, database)
    ]


def _store(server: Database, setting: Setting, database: str | None) -> bool:
    name, value = setting.name, literal(setting.value)
    if name in _OF_THE_MACHINE or name.endswith("preload_libraries"):
        return False
    whose = f"ROLE {quote_ident(setting.role) if setting.role else 'ALL'}"
    whose += f" IN DATABASE {quote_ident(database)}" if database else ""
    statement = f"ALTER {whose} SET {quote_ident(name)} = {value}"
    if name == "search_path":  # a list, which is stored with its quotes
        statement = (
            f"SELECT set_config('search_path', {value}, true);"
            f"ALTER {whose} SET search_path FROM CURRENT"
        )
    try:
        server.rows(statement)
    except ServerError as error:
        if error.code is None:
            raise
        return False
    return True
