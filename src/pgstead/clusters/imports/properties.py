"""A database's own properties, which a dump of its contents lacks."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from pgstead.agent.common.sql import quote_ident
from pgstead.clusters.imports import settings
from pgstead.clusters.imports.settings import Setting
from pgstead.clusters.imports.sides import Database, Side, literal

_PRIVILEGES = """
SELECT privilege_type, CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::regrole::text END,
  CASE WHEN is_grantable THEN 'WITH GRANT OPTION' ELSE '' END
FROM pg_database, aclexplode(coalesce(datacl, acldefault('d', datdba)))
WHERE datname = current_database()"""

_OF_DATABASE = """
SELECT pg_get_userbyid(datdba), datconnlimit, shobj_description(oid, 'pg_database')
FROM pg_database WHERE datname = current_database()"""


@dataclass(frozen=True, slots=True)
class Properties:
    """What a copy gets at the cut-over. Its `settings` include those of the source's server."""

    owner: str
    connection_limit: int
    comment: str | None
    privileges: list[Any]
    settings: list[Setting]


def read(database: Database, source: Side, target: Side) -> Properties:
    """Those of the session's database, which is in the `source`."""
    ((owner, limit, comment),) = database.rows(_OF_DATABASE)
    defaults = settings.defaults(source, database)
    carried = [*settings.Target.read(target).lacking(defaults), *defaults.of_database]
    return Properties(owner, limit, comment, database.rows(_PRIVILEGES), carried)


def give(server: Database, name: str, like: Properties, superuser: str) -> list[str]:
    """All but its limit of connections; returns the settings that the server refuses."""
    database = f"DATABASE {quote_ident(name)}"
    server.rows(
        f"ALTER {database} OWNER TO {quote_ident(like.owner)};"
        f"REVOKE ALL ON {database} FROM PUBLIC, {quote_ident(like.owner)};"
        f"COMMENT ON {database} IS {literal(like.comment)};"
        + "".join(f"GRANT {a} ON {database} TO {b} {c};" for a, b, c in like.privileges)
    )
    return settings.give(server, [one for one in like.settings if one.role != superuser], name)
