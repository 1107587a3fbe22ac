"""The source's roles, which a dump of one database lacks, and what they become in the target."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

from pgstead.agent.common.sql import quote_ident
from pgstead.agent.postgres.log_settings import SILENCE_TRANSACTION
from pgstead.clients import scram
from pgstead.clients.postgres import FIRST_WITH_GRANTORS, Login, PostgresClient
from pgstead.clusters.imports import settings
from pgstead.clusters.imports.settings import Setting
from pgstead.clusters.imports.sides import Database, literal
from pgstead.membership import GRANT_GROUPS, POOLER, PostgresAccess
from pgstead.membership import Role as Declared

OF_PROVIDERS = (
    *("rdsadmin", "rdsrepladmin", "rdstopmgr", "rdsproxyadmin", "rdswriteforwarduser"),
    *("cloudsqladmin", "cloudsqlagent", "cloudsqlimportexport", "cloudsqlreplica"),
    *("cloudsqlobservability", "cloudsqlconnpooladmin"),
    *("alloydbadmin", "alloydbagent", "alloydbexport", "alloydbimportexport", "alloydbmetadata"),
    *("alloydbobservability", "alloydbreplica"),
    *("azure_superuser", "azuresu", "_aiven", "cloud_admin"),
    *("supabase_admin", "supabase_replication_admin"),
)
"""The logins of managed services. They may own objects or hold grants, so they come as NOLOGIN."""

REMEDY = "give each a `password` in the stack file's `roles`, and run `pgstead up`"
"""For roles that came without theirs."""

HIDDEN = "********"
"""What pg_roles shows as every password."""

OPTIONAL = ("inherit", "bypassrls", "createdb", "connection_limit")
"""The attributes that the stack file may set, or leave as they are."""

_COPIED = (*OPTIONAL, "createrole", "valid_until")

_NEVER = "infinity"
"""An expiry cannot be unset."""

_FIRST_WITH_PARAMETER_PRIVILEGES = 15

_ROLES = """
SELECT rolname, rolcanlogin, rolsuper, rolreplication, rolinherit, rolbypassrls, rolcreatedb,
  rolcreaterole, rolconnlimit, rolvaliduntil::text, coalesce(rolvaliduntil < now(), false),
  rolpassword
FROM {catalog} ORDER BY 1"""

# Since PostgreSQL 16, each grant of a membership has options; before, the member's INHERIT decides.
_MEMBERSHIPS = """
SELECT r.rolname, g.rolname, bool_or(admin_option),
  bool_or(coalesce((to_jsonb(m) ->> 'inherit_option')::bool, r.rolinherit)),
  bool_or(coalesce((to_jsonb(m) ->> 'set_option')::bool, true))
FROM pg_auth_members m JOIN pg_roles r ON r.oid = member JOIN pg_roles g ON g.oid = roleid
GROUP BY 1, 2 ORDER BY 2"""

_PARAMETERS = """
SELECT rolname, format('%s ON PARAMETER %I', privilege_type, parname),
  bool_or(is_grantable)
FROM pg_parameter_acl, aclexplode(nullif(paracl, '{}')) JOIN pg_roles r ON r.oid = grantee
WHERE grantee <> grantor GROUP BY 1, 2"""


@dataclass(frozen=True, slots=True)
class Membership:
    """What a member may do with a group: grant it, use its rights as its own, and SET ROLE."""

    admin: bool = False
    inherit: bool = True
    may_set: bool = True


@dataclass(frozen=True, slots=True)
class Role:
    """A role, by default a new one. `password` is as the server stores it, or `HIDDEN`.

    `parameters` are its privileges on settings, each with whether it may pass that on.
    """

    name: str
    login: bool = False
    superuser: bool = False
    replication: bool = False
    inherit: bool = True
    bypassrls: bool = False
    createdb: bool = False
    createrole: bool = False
    connection_limit: int = -1
    valid_until: str | None = None
    expired: bool = field(default=False, compare=False)
    password: str | None = field(default=None, repr=False)
    groups: dict[str, Membership] = field(default_factory=dict)
    parameters: dict[str, bool] = field(default_factory=dict)
    settings: dict[str, str] = field(default_factory=dict, repr=False)

    @property
    def verifier(self) -> str | None:
        """Its password if that is SCRAM's, which is the only kind that the stack takes."""
        return self.password if scram.parse(self.password or "") else None

    @property
    def is_locked(self) -> bool:
        """Whether it cannot log in, with whichever password."""
        return not self.login or self.expired or (self.connection_limit == 0 and not self.superuser)


Roles = Mapping[str, Role]


@dataclass(frozen=True, slots=True)
class Trace:
    """A role of the target `before` the import changed it, and the states that it was `given`."""

    before: Role
    given: list[Role]


def read(server: Database) -> dict[str, Role]:
    """All roles, also PostgreSQL's own."""
    readable = server.value("SELECT has_table_privilege('pg_authid', 'SELECT')")
    with server.snapshot():
        rows = server.rows(_ROLES.format(catalog="pg_authid" if readable else "pg_roles"))
        found = {row[0]: Role(*row) for row in rows}
        for member, group, *options in server.rows(_MEMBERSHIPS):
            found[member].groups[group] = Membership(*options)
        if server.major >= _FIRST_WITH_PARAMETER_PRIVILEGES:
            for name, privilege, grantable in server.rows(_PARAMETERS):
                found[name].parameters[privilege] = grantable
        for setting in settings.stored(server):
            if setting.role in found:
                found[setting.role].settings[setting.name] = setting.value
    return found


def parameters_of_all(server: Database) -> list[str]:
    """The settings on which PUBLIC has been given a privilege."""
    if server.major < _FIRST_WITH_PARAMETER_PRIVILEGES:
        return []
    return server.column(
        "SELECT parname FROM pg_parameter_acl, aclexplode(nullif(paracl, '{}')) WHERE grantee = 0"
    )


def groups_of(roles: Roles, name: str, *, inherited: bool = False) -> set[str]:
    """A role and its groups, direct or not; if `inherited`, only those whose rights it has."""
    found, pending = {name}, [name]
    while pending:
        for group, membership in roles[pending.pop()].groups.items():
            if group not in found and (membership.inherit or not inherited):
                found.add(group)
                pending.append(group)
    return found


# -- what they become


@dataclass(frozen=True, slots=True)
class Target:
    """The target's `roles`, and what its stack file says of them.

    The import has `made` some of them, and has `traces` of those that it has changed.
    """

    roles: Roles
    access: PostgresAccess
    made: Collection[str] = ()
    traces: Mapping[str, Trace] = field(default_factory=dict)

    def declared(self, name: str) -> Declared | None:
        """What the stack file says of a role, unless that is to drop it."""
        return next((one for one in self.access.roles if one.name == name and not one.drop), None)

    def is_own(self, name: str) -> bool:
        """Whether PostgreSQL, the cluster or its `grants` live by it, so that it stays as it is."""
        declared = self.declared(name)
        return (
            name.startswith("pg_")
            or name == self.access.superuser.name
            or (name == POOLER and self.access.pooled)
            or (declared is not None and declared.managed_by_patroni)
            or (name.startswith(GRANT_GROUPS) and name in self.roles and name not in self.made)
        )

    def without_import(self, name: str) -> Role:
        """A role without what the import gave it. What others have changed since stays."""
        now = self.roles.get(name, Role(name))
        trace = self.traces.get(name)
        if trace is None and name in self.made:  # by a release that kept no traces
            granted = {g: one for g, one in now.groups.items() if g.startswith(GRANT_GROUPS)}
            trace = Trace(Role(name, groups=granted), [now])
        if trace is None:
            return now

        def reverted(part: str) -> dict[str, Any]:
            current, before, *given = (
                _part(one, part) for one in (now, trace.before, *trace.given)
            )
            kept = {k: v for k, v in current.items() if all(v != one.get(k) for one in given)}
            taken = (k for k in before if any(current.get(k) == one.get(k) for one in given))
            return {key: before[key] for key in taken} | kept

        parts: dict[str, Any] = {one: reverted(one) for one in ("groups", "parameters", "settings")}
        parts["groups"] = {g: one for g, one in parts["groups"].items() if g in self.roles}
        return replace(now, **reverted("attributes"), **parts)

    def like(self, source: Roles) -> dict[str, Role]:
        """All its roles once they are like the source's, as far as the stack file leaves that open.

        Only the stack file gives SUPERUSER, REPLICATION, or a membership in a superuser.
        """
        known, found = {*self.roles, *source}, dict(self.roles)
        predefined = {name for name in self.roles if name.startswith("pg_")}
        closed = {name for name in known - predefined if self.is_own(name)}
        closed |= {name for name, role in self.roles.items() if role.superuser}
        for name in (one for one in {**source, **self.traces} if not self.is_own(one)):
            if name in source:
                found[name] = self._as_declared(self._copy(source[name], closed), known)
            elif name in self.roles:
                found[name] = self._as_declared(self.without_import(name), known)
        for name in (one for one in self.made if one in self.roles and one not in source):
            if self.declared(name) is None:
                found[name] = replace(self.without_import(name), login=False)
        return found

    def _copy(self, theirs: Role, closed: Collection[str]) -> Role:
        name = theirs.name
        base, declared = self.without_import(name), self.declared(name)
        kept = {
            group: one if theirs.inherit or self._is_grant(group) else replace(one, inherit=False)
            for group, one in base.groups.items()
        }
        copied = {group: one for group, one in theirs.groups.items() if group not in closed}
        role = replace(
            theirs,
            superuser=base.superuser,
            replication=base.replication,
            valid_until=theirs.valid_until or (self.roles.get(name, base).valid_until and _NEVER),
            groups=kept | copied,
            parameters=base.parameters | theirs.parameters,
            settings=base.settings | theirs.settings,
        )
        if name not in self.roles or (name in self.made and declared is None):
            login = declared.login if declared else theirs.login and name not in OF_PROVIDERS
            return replace(role, login=login, password=theirs.verifier or base.password)
        role = replace(role, login=base.login, password=base.password)
        if role.login and role.expired:  # `up` would undo this, and the next
            role = replace(role, valid_until=base.valid_until, expired=base.expired)
        has_default = declared is not None and declared.default_limits
        if role.login and role.connection_limit in ((0, -1) if has_default else (0,)):
            role = replace(role, connection_limit=base.connection_limit)
        return role

    def _is_grant(self, group: str) -> bool:
        """Whether `up` keeps that group for the stack file's `grants`."""
        return group.startswith(GRANT_GROUPS) and self.is_own(group)

    def _as_declared(self, role: Role, known: Collection[str]) -> Role:
        if (declared := self.declared(role.name)) is None:
            return role
        given = {key: getattr(declared, key) for key in OPTIONAL}
        role = replace(role, **{key: value for key, value in given.items() if value is not None})
        groups = role.groups
        if declared.member_of is not None:
            new = Membership(inherit=role.inherit)
            groups = {g: one for g, one in groups.items() if g.startswith(GRANT_GROUPS)}
            groups |= {g: role.groups.get(g, new) for g in declared.member_of if g in known}
        if declared.inherit is not None:
            groups = {
                group: replace(one, inherit=declared.inherit and (one.inherit or one.may_set))
                for group, one in groups.items()
            }
        return replace(role, groups=groups)

    def undone(self) -> dict[str, Role]:
        """The roles that the import has changed, as they would be without it."""
        names = (one for one in self.roles if one in self.traces or one in self.made)
        return {one: self._as_declared(self.without_import(one), self.roles) for one in names}

    def traced(self, wanted: Roles) -> dict[str, Trace]:
        """The `traces` to store before its roles are changed to the `wanted` ones."""
        found = {}
        for name, role in wanted.items():
            now = self.roles.get(name, Role(name))
            if role != now or name in self.traces or name in self.made:
                states = (self.without_import(name), now, role)
                before, *given = (replace(one, password=None) for one in states)
                found[name] = Trace(before, given)
        return found


def _part(role: Role, part: str) -> Mapping[str, Any]:
    if part == "attributes":
        return {key: getattr(role, key) for key in _COPIED}
    found: Mapping[str, Any] = getattr(role, part)
    return found


# -- changing them


def client(server: Database) -> PostgresClient:
    """The same session, with the statements that `up` uses."""
    info = server.connection.info
    return PostgresClient(server.connection, Login(info.host, info.port, info.user, "", ""))


def change(server: Database, now: Roles, wanted: Roles) -> list[str]:
    """Create or alter the `wanted` roles; returns the settings that the server refuses."""
    pairs = [(now.get(name, Role(name)), role) for name, role in wanted.items()]
    for old, new in pairs:
        statements = [] if new.name in now else [f"CREATE ROLE {quote_ident(new.name)}"]
        if statements := [*statements, *_alterations(old, new)]:
            with server.transaction():
                server.rows(SILENCE_TRANSACTION)
                server.rows(";".join(statements))
    for old, new in pairs:  # before any grant, which could otherwise close a circle
        for group in old.groups.keys() - new.groups.keys():
            with server.transaction():
                client(server).revoke_role(group, new.name)
    for old, new in pairs:
        for group, membership in new.groups.items():
            if membership != old.groups.get(group):
                _join(server, new.name, group, membership, again=group in old.groups)
    return settings.give(server, [one for old, new in pairs for one in _new_settings(old, new)])


def _alterations(old: Role, new: Role) -> Iterator[str]:
    name = quote_ident(new.name)
    for key in ("login", "inherit", "bypassrls", "createdb", "createrole"):
        if getattr(new, key) != getattr(old, key):
            yield f"ALTER ROLE {name} {'' if getattr(new, key) else 'no'}{key}"
    if new.connection_limit != old.connection_limit:
        yield f"ALTER ROLE {name} CONNECTION LIMIT {new.connection_limit}"
    if new.valid_until != old.valid_until:
        yield f"ALTER ROLE {name} VALID UNTIL {literal(new.valid_until or _NEVER)}"
    if new.password != old.password:
        yield f"ALTER ROLE {name} PASSWORD {literal(new.password)}"
    for key in old.settings.keys() - new.settings.keys():
        yield f"ALTER ROLE {name} RESET {quote_ident(key)}"
    for privilege, _ in old.parameters.items() - new.parameters.items():
        yield f"REVOKE {privilege} FROM {name} CASCADE"
    for privilege, grantable in new.parameters.items() - old.parameters.items():
        yield f"GRANT {privilege} TO {name}{' WITH GRANT OPTION' if grantable else ''}"


def _join(server: Database, name: str, group: str, wanted: Membership, *, again: bool) -> None:
    """A second GRANT could not take an option away that another grantor has given."""
    options = ["ADMIN OPTION"] if wanted.admin else []
    if server.connection.info.server_version >= FIRST_WITH_GRANTORS:
        options += [f"INHERIT {wanted.inherit}", f"SET {wanted.may_set}"]
    with server.transaction():
        if again:
            client(server).revoke_role(group, name)
        given = f"WITH {', '.join(options)}" if options else ""
        server.rows(f"GRANT {quote_ident(group)} TO {quote_ident(name)} {given}")


def _new_settings(old: Role, new: Role) -> Sequence[Setting]:
    changed = (item for item in new.settings.items() if item not in old.settings.items())
    return [Setting(new.name, *item) for item in changed]
