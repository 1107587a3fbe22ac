"""The source's roles, which a dump of one database lacks."""

from __future__ import annotations

import re
from collections.abc import Collection
from dataclasses import dataclass

from pgstead.agent.common.sql import quote_ident
from pgstead.agent.postgres.log_settings import SILENCE_TRANSACTION
from pgstead.clusters.imports import settings
from pgstead.clusters.imports.sides import Database, literal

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


@dataclass(frozen=True, slots=True)
class Role:
    """A role of the source. `verifier` is None unless it is SCRAM's, and the login may read it."""

    name: str
    login: bool
    mighty: bool
    verifier: str | None
    attributes: str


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
    return settings.give(target, [one for one in settings.stored(source) if one.role in theirs])


def shut_out(source: Database, target: Database) -> list[str]:
    """The roles that can log in to the source, and have no password in the target."""
    there = {one.name for one in roles(target) if one.verifier}
    return [one.name for one in roles(source) if one.login and one.name not in there]
