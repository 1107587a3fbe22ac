"""A database's own properties, which a dump of its contents lacks."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from pgstead.agent.common.sql import quote_ident
from pgstead.clusters.imports import settings
from pgstead.clusters.imports.settings import Setting
from pgstead.clusters.imports.sides import Database, literal

_PRIVILEGES = """
SELECT privilege_type, CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::regrole::text END,
  CASE WHEN is_grantable THEN 'WITH GRANT OPTION' ELSE '' END
FROM pg_database, aclexplode(coalesce(datacl, acldefault('d', datdba)))
WHERE datname = current_database()"""

_PROVIDERS_SINCE = 15


@dataclass(frozen=True, slots=True)
class Properties:
    """A database's encoding and locale as `options` of CREATE DATABASE, and what else it has."""

    options: str
    owner: str
    connection_limit: int
    comment: str | None
    privileges: list[Any]
    settings: list[Setting]


def read(database: Database) -> Properties:
    """Those of the session's database."""
    ((row, encoding, owner, comment),) = database.rows(
        "SELECT to_jsonb(d), pg_encoding_to_char(encoding), pg_get_userbyid(datdba),"
        " shobj_description(oid, 'pg_database') FROM pg_database d"
        " WHERE datname = current_database()"
    )
    options = {"ENCODING": encoding, "LC_COLLATE": row["datcollate"], "LC_CTYPE": row["datctype"]}
    provider = {"i": "icu", "b": "builtin"}.get(row.get("datlocprovider"))
    if provider:
        locale = row.get("datlocale") or row["daticulocale"]
        options |= {"LOCALE_PROVIDER": provider, f"{provider}_LOCALE": locale}
    if row.get("daticurules"):
        options["ICU_RULES"] = row["daticurules"]
    return Properties(
        " ".join(f"{key} {literal(value)}" for key, value in options.items()),
        owner,
        row["datconnlimit"],
        comment,
        database.rows(_PRIVILEGES),
        settings.stored(database, row["datname"]),
    )


def create_database(server: Database, name: str, like: Properties) -> None:
    """An empty one that only superusers can enter."""
    libc = server.major >= _PROVIDERS_SINCE and "LOCALE_PROVIDER" not in like.options
    server.rows(
        f"CREATE DATABASE {quote_ident(name)} TEMPLATE template0 OWNER {quote_ident(like.owner)}"
        f" CONNECTION LIMIT 0 {like.options} {'LOCALE_PROVIDER libc' if libc else ''}"
    )


def give(server: Database, name: str, like: Properties, superuser: str) -> list[str]:
    """All but its limit of connections; returns the settings that the server refuses."""
    database = f"DATABASE {quote_ident(name)}"
    server.rows(
        f"ALTER {database} OWNER TO {quote_ident(like.owner)};"
        f"REVOKE ALL ON {database} FROM PUBLIC; COMMENT ON {database} IS {literal(like.comment)};"
        + "".join(f"GRANT {a} ON {database} TO {b} {c};" for a, b, c in like.privileges)
    )
    return settings.give(server, [one for one in like.settings if one.role != superuser], name)
