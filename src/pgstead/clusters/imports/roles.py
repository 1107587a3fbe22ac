"""What a dump of one database lacks: the roles, and the database's own properties."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator
from dataclasses import dataclass
from typing import Any

from pgstead.agent.common.sql import quote_ident
from pgstead.agent.postgres.log_settings import SILENCE_TRANSACTION
from pgstead.clusters.imports.sides import Database, ServerError, literal

PROVIDERS = re.compile(r"rds|cloudsql|alloydb|azure|_?aiven|supabase_|neon_|cloud_admin$")
"""Roles of managed services. They may own objects or hold grants, so they come without a login."""

REMEDY = "give each a `password` in the stack file's `roles`, and run `pgstead up`"
"""For roles that came without theirs."""

_ROLES = """
SELECT rolname, rolcanlogin, rolsuper OR rolreplication, rolpassword,
  concat_ws(' ', concat(CASE WHEN NOT rolinherit THEN 'NO' END, 'INHERIT'),
    concat(CASE WHEN NOT rolcreatedb THEN 'NO' END, 'CREATEDB'),
    concat(CASE WHEN NOT rolcreaterole THEN 'NO' END, 'CREATEROLE'),
    concat(CASE WHEN NOT rolbypassrls THEN 'NO' END, 'BYPASSRLS'),
    'CONNECTION LIMIT ' || rolconnlimit,
    'VALID UNTIL ' || quote_literal(rolvaliduntil))
FROM {catalog} WHERE rolname !~ '^pg_' ORDER BY 1"""

# Since PostgreSQL 16, a membership has options of its own.
_MEMBERSHIPS = """
SELECT pg_get_userbyid(roleid), pg_get_userbyid(member), bool_or(admin_option),
  bool_or((to_jsonb(m) ->> 'inherit_option')::bool), bool_or((to_jsonb(m) ->> 'set_option')::bool)
FROM pg_auth_members m GROUP BY 1, 2"""

_SETTINGS = """
SELECT CASE WHEN setrole <> 0 THEN pg_get_userbyid(setrole)::text END, unnest(setconfig)
FROM pg_db_role_setting WHERE setdatabase = {database}"""

_PRIVILEGES = """
SELECT privilege_type, CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::regrole::text END,
  CASE WHEN is_grantable THEN 'WITH GRANT OPTION' ELSE '' END
FROM pg_database, aclexplode(coalesce(datacl, acldefault('d', datdba)))
WHERE datname = current_database()"""

_PROVIDERS_SINCE = 15
_OF_THE_MACHINE = ("default_tablespace", "temp_tablespaces")


@dataclass(frozen=True, slots=True)
class Role:
    """A role of the source. `verifier` is None unless it is SCRAM's, and the login may read it."""

    name: str
    login: bool
    mighty: bool
    verifier: str | None
    attributes: str


@dataclass(frozen=True, slots=True)
class Properties:
    """A database's encoding and locale as `options` of CREATE DATABASE, and what else it has."""

    options: str
    owner: str
    connection_limit: int
    comment: str | None
    privileges: list[Any]
    settings: list[Any]


def roles(server: Database) -> list[Role]:
    """All but PostgreSQL's own."""
    readable = server.value("SELECT has_table_privilege('pg_authid', 'SELECT')")
    rows = server.rows(_ROLES.format(catalog="pg_authid" if readable else "pg_roles"))
    return [
        Role(
            name,
            login and not PROVIDERS.match(name),
            mighty and not PROVIDERS.match(name),
            password if str(password).startswith("SCRAM-SHA-256$") else None,
            "" if PROVIDERS.match(name) else attributes,
        )
        for name, login, mighty, password, attributes in rows
    ]


def copy_roles(
    source: Database, target: Database, *, made: Collection[str], listed: Collection[str]
) -> list[str]:
    """Create or update the roles to be `made`; returns the settings that the target refuses.

    These and the users' `listed` roles get their memberships and settings. None becomes a superuser
    or a member of one. What the source has taken from the `made` ones since is taken here too.
    """
    there = {one.name: one for one in roles(target)}
    wanted = [one for one in roles(source) if one.name in made]
    for name in (there.keys() & made) - {one.name for one in wanted}:
        target.rows(f"ALTER ROLE {quote_ident(name)} NOLOGIN")
    for role in wanted:
        password = f"PASSWORD {literal(role.verifier)}" if role.verifier else ""
        with target.transaction():
            target.rows(SILENCE_TRANSACTION)
            target.rows(
                f"{'ALTER' if role.name in there else 'CREATE'} ROLE {quote_ident(role.name)}"
                f" {'LOGIN' if role.login else 'NOLOGIN'} {role.attributes} {password};"
                f"ALTER ROLE {quote_ident(role.name)} RESET ALL"
            )
    theirs = {one for one in (*made, *listed) if not PROVIDERS.match(one)}
    groups = set(target.column("SELECT rolname FROM pg_roles WHERE NOT rolsuper"))
    memberships = source.rows(_MEMBERSHIPS)
    for group, member in {one[:2] for one in target.rows(_MEMBERSHIPS)} - {
        one[:2] for one in memberships
    }:
        if member in made or (member in theirs and group in made):
            target.rows(f"REVOKE {quote_ident(group)} FROM {quote_ident(member)} CASCADE")
    for group, member, admin, inherit, may_set in memberships:
        if member in theirs and group in groups:
            options = ["ADMIN OPTION"] if admin else []
            options += [] if inherit is None else [f"INHERIT {inherit}", f"SET {may_set}"]
            given = f"WITH {', '.join(options)}" if options else ""
            target.rows(f"GRANT {quote_ident(group)} TO {quote_ident(member)} {given}")
    settings = [one for one in source.rows(_SETTINGS.format(database=0)) if one[0] in theirs]
    return list(_set(target, settings))


def shut_out(source: Database, target: Database) -> list[str]:
    """The roles that can log in to the source, and have no password in the target."""
    there = {one.name for one in roles(target) if one.verifier}
    return [one.name for one in roles(source) if one.login and one.name not in there]


def properties(database: Database) -> Properties:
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
        database.rows(_SETTINGS.format(database=row["oid"])),
    )


def create_database(server: Database, name: str, like: Properties) -> None:
    """An empty one that only superusers can enter."""
    libc = server.major >= _PROVIDERS_SINCE and "LOCALE_PROVIDER" not in like.options
    server.rows(
        f"CREATE DATABASE {quote_ident(name)} TEMPLATE template0 OWNER {quote_ident(like.owner)}"
        f" CONNECTION LIMIT 0 {like.options} {'LOCALE_PROVIDER libc' if libc else ''}"
    )


def give_properties(server: Database, name: str, like: Properties, superuser: str) -> list[str]:
    """All but its limit of connections; returns the settings that the server refuses."""
    database = f"DATABASE {quote_ident(name)}"
    server.rows(
        f"ALTER {database} OWNER TO {quote_ident(like.owner)};"
        f"REVOKE ALL ON {database} FROM PUBLIC; COMMENT ON {database} IS {literal(like.comment)};"
        + "".join(f"GRANT {a} ON {database} TO {b} {c};" for a, b, c in like.privileges)
    )
    return list(_set(server, [one for one in like.settings if one[0] != superuser], database))


def _set(server: Database, settings: list[Any], database: str = "") -> Iterator[str]:
    for role, setting in settings:
        name, _, value = setting.partition("=")
        whose = database
        if role:
            whose = f"ROLE {quote_ident(role)}" + (f" IN {database}" if database else "")
        statement = f"ALTER {whose} SET {quote_ident(name)} = {literal(value)}"
        if name == "search_path":  # a list, which is stored with its quotes
            statement = (
                f"SELECT set_config('search_path', {literal(value)}, true);"
                f"ALTER {whose} SET search_path FROM CURRENT"
            )
        try:
            if name in _OF_THE_MACHINE or name.endswith("preload_libraries"):
                yield f"{name} of {role or 'the database'}"
            else:
                server.rows(statement)
        except ServerError as error:
            if error.code is None:
                raise
            yield f"{name} of {role or 'the database'}"
