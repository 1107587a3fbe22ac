"""What `grants` need from the catalogs that all databases share: roles, and the databases' own.

These grow with the number of databases. So they are read once, and not in each database.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

from pgstead.clients.postgres import PostgresClient
from pgstead.clusters.postgres.privileges import PUBLIC, Entry, Objects
from pgstead.membership import GRANT_GROUPS

DATABASE_OWNER = "pg_database_owner"
"""Since PostgreSQL 14, the role whose only member is the current database's owner."""

_ROLES = """
select rolname::text, rolcanlogin, rolsuper, rolinherit, description
from pg_authid left join pg_shdescription
  on objoid = pg_authid.oid and classoid = 'pg_authid'::regclass
"""

_ON_DATABASES = """
select datname::text, pg_get_userbyid(datdba)::text,
  case grantee when 0 then 'public' else pg_get_userbyid(grantee)::text end,
  privilege_type, case when grantor <> datdba then pg_get_userbyid(grantor)::text end
from pg_database left join aclexplode(nullif(coalesce(datacl, acldefault('d', datdba)), '{}'))
  on grantee <> datdba
"""

_SESSION_ROLES = """
select pg_get_userbyid(setrole)::text, datname::text, substr(setting, length('role=') + 1)
from pg_db_role_setting left join pg_database on pg_database.oid = setdatabase,
  unnest(setconfig) as setting
where starts_with(setting, 'role=')
"""

_SESSIONS = "select distinct datname::text, usename::text from pg_stat_activity"

# pg_shdepend leaves out the roles that initdb made, whose OIDs are below FirstNormalObjectId.
_DATABASES_OF_ROLES = """
with recursive above (role) as (
  select oid from pg_authid where rolname = any(%s)
  union select roleid from pg_auth_members join above on member = role)
select datname::text from pg_database
where exists (select from above where role < 16384) or oid in (
  select case dbid when 0 then objid else dbid end from pg_shdepend
  where refclassid = 'pg_authid'::regclass and refobjid in (select role from above))
"""


@dataclass(frozen=True, slots=True)
class GroupSeen:
    """One of pgstead's groups; `about` is its comment, and it has CONNECT on the `databases`."""

    about: Mapping[str, Any]
    members: Collection[str]
    databases: set[str] = field(default_factory=set)

    @property
    def homes(self) -> set[str]:
        """The databases that it belongs to."""
        return self.databases or {str(self.about.get("database", ""))}

    @property
    def is_mark(self) -> bool:
        return "reopen" in self.about


class SharedCatalogs:
    """Read from a session in any database.

    `logins` are sorted, without superusers, and say whether each has the attribute INHERIT.
    `on_database`, `groups_of` and the `connected` roles are by database.
    """

    def __init__(self, server: PostgresClient) -> None:
        self.memberships = server.memberships()
        roles = sorted(server.rows(_ROLES))
        self._superusers = {name for name, _, superuser, _, _ in roles if superuser}
        self.logins: dict[str, bool] = {
            name: inherit for name, login, superuser, inherit, _ in roles if login and not superuser
        }
        self.groups = {
            name: GroupSeen(_about(comment), self.memberships.direct_members(name))
            for name, *_, comment in roles
            if name.startswith(GRANT_GROUPS)
        }
        self.on_database: dict[str, list[Entry]] = {}
        self._owners: dict[str, str] = {}
        for database, owner, grantee, privilege, grantor in server.rows(_ON_DATABASES):
            self._owners[database] = owner
            if grantee is not None:
                self.on_database.setdefault(database, []).append(Entry(grantee, privilege, grantor))
            if grantee in self.groups and privilege == "CONNECT":
                self.groups[grantee].databases.add(database)
        self.groups_of: dict[str, list[str]] = {}
        for name, group in self.groups.items():
            for database in group.homes:
                self.groups_of.setdefault(database, []).append(name)
        self._session_roles = {(role, at): other for role, at, other in server.rows(_SESSION_ROLES)}
        self.connected: dict[str, set[str]] = {}
        for database, role in server.rows(_SESSIONS):
            self.connected.setdefault(database, set()).add(role)

    def not_inheriting(self, roles: Collection[str]) -> set[str]:
        """The logins among these roles and their members that have NOINHERIT in effect."""
        heirs = self.memberships.heirs(roles)
        logins = (name for name in self.memberships.members(roles) if name in self.logins)
        return {name for name in logins if not (self.logins[name] and name in heirs)}

    def creators(
        self, database: str, objects: Collection[Objects], schemas: Collection[str | None]
    ) -> dict[str | None, set[str]]:
        """The roles that may create something in each of the `schemas`, and under None in any.

        Only a role's members can load a dump with its default privileges. So superusers, and roles
        whose sessions act as another, count only once they own a table: no dump of the database's
        owner can be loaded as it is then anyway.
        """
        owner = self._owners.get(database, DATABASE_OWNER)
        tables = (one for one in objects if one.lockable and one.origin in ("user", "bypass"))
        owners = {owner, *(one.owner for one in tables)}
        superusers = owners & self._superusers

        def counted(allowed: Iterable[str]) -> set[str]:
            heirs = self.memberships.heirs(owner if r == DATABASE_OWNER else r for r in allowed)
            return superusers | {
                role
                for role in heirs
                if role != PUBLIC and not role.startswith(("pg_", GRANT_GROUPS))
                if role in owners or not (role in self._superusers or self._acts(role, database))
            }

        allowed = {o.schema: _may_create(o.owner, o.entries) for o in objects if o.kind == "schema"}
        on_database = _may_create(owner, self.on_database.get(database, ()))
        anywhere = counted(on_database.union(*allowed.values()))
        found: dict[str | None, set[str]] = {None: anywhere}
        for schema in filter(schemas.__contains__, allowed):
            if PUBLIC not in (roles := allowed[schema]):
                found[schema] = counted(roles)
            elif schema == "public":  # the owner is about to get that right in place of all roles
                found[schema] = counted({owner, *roles})
            else:
                found[schema] = anywhere
        return found

    def _acts(self, role: str, database: str) -> bool:
        """Whether the sessions of a role begin as another one."""
        anywhere = self._session_roles.get((role, None), role)
        return self._session_roles.get((role, database), anywhere) not in ("none", role)


def _about(comment: str | None) -> Mapping[str, Any]:
    with suppress(ValueError):
        if isinstance(found := json.loads(comment or ""), dict):
            return found
    return {}


def _may_create(owner: str, entries: Iterable[Entry]) -> set[str]:
    return {owner, *(entry.grantee for entry in entries if entry.privilege == "CREATE")}


def databases_of(server: PostgresClient, roles: Collection[str]) -> set[str]:
    """The databases in which these roles, or their groups, may own something or have privileges."""
    return {name for (name,) in server.rows(_DATABASES_OF_ROLES, list(roles))} if roles else set()
