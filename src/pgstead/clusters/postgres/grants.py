"""The `grants` of databases: who may read and write, and that no other role may connect.

Privileges go to groups that belong to pgstead, such as `pgstead:shop:read`, and roles become their
members. So the server itself knows what pgstead granted and what others did, also after a restore
or a lost state. A group belongs to the database on which it has CONNECT, even if that is renamed.

The comment on the group `pgstead:shop:closed` says what all roles had before the database was
closed. Its members are the roles that inherit nothing, and so got CONNECT themselves.
"""

from __future__ import annotations

import hashlib
import json
import re
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import AbstractContextManager, suppress
from dataclasses import dataclass, field, replace
from functools import cached_property

from pgstead.agent.common.sql import quote_ident, quote_literal
from pgstead.agent.common.units import some
from pgstead.clients.postgres import PostgresClient
from pgstead.clients.postgres.memberships import Membership, Memberships
from pgstead.clusters.postgres import obstacles, privileges
from pgstead.clusters.postgres.privileges import PUBLIC, Catalog, Entry, Group, as_grantor, some_of
from pgstead.clusters.postgres.shared_catalogs import DATABASE_OWNER, SharedCatalogs, databases_of
from pgstead.engine.resource import Attribute, Unknown, Value
from pgstead.errors import ClientError
from pgstead.machine import OnChange
from pgstead.membership import GRANT_GROUPS, POOLER, Database, PostgresAccess
from pgstead.waiting import counting

Connect = Callable[[str], AbstractContextManager[PostgresClient]]
"""Connects to a database of the primary."""

CLOSED = "closed to other roles"
COMPLETE = "as granted"

_MARK = "closed"
_NAME_BYTES = 63
_LISTED = 10
"""How many roles a note names."""

_FIRST_WITH_DATABASE_OWNER = 140000
_FIRST_TO_TRACK_INITIAL_PRIVILEGES = 170000

_QUOTED = re.compile(r'"((?:[^"]|"")*)"')

_OWNS = """
select from pg_shdepend join pg_roles on pg_roles.oid = refobjid
where refclassid = 'pg_authid'::regclass and deptype = 'o' and rolname = %s
"""

# Default privileges also reach an extension's objects, and are then noted as their initial ones.
# Before PostgreSQL 17 that note outlives the role, and then pg_restore and pg_upgrade fail.
_FORGET_INITIAL = """
update pg_init_privs set initprivs = array(
  select item from unnest(initprivs) as item
  where not exists (select from aclexplode(array[item]) where grantee = role.oid))
from pg_roles as role
where rolname = %s
  and exists (select from aclexplode(nullif(initprivs, '{}')) where grantee = role.oid)
"""


@dataclass(slots=True)
class Seen:
    """The part of `engine.resource.Present` that is about grants."""

    values: dict[str, Value | Unknown] = field(default_factory=dict)
    labels: dict[str, str] = field(default_factory=dict)
    notes: list[str] = field(default_factory=list)
    outgrown: list[str] = field(default_factory=list)

    def add(self, key: tuple[str, str], value: Value | Unknown) -> None:
        self.values[key[0]], self.labels[key[0]] = value, key[1]


def _closed_key(database: str) -> tuple[str, str]:
    return f"closed:{database}", f"restriction of database {database}"


def _privileges_key(database: str) -> tuple[str, str]:
    return f"privileges:{database}", f"privileges in database {database}"


def _grant_key(database: str, role: str) -> tuple[str, str]:
    key = f"grant:{quote_ident(database)}:{role}"
    return key, f"grant to role {role} in database {database}"


def affected(server: PostgresClient, access: PostgresAccess, changed: Collection[str]) -> set[str]:
    """The databases whose grants may depend on these attributes of the resource, as roles are now.

    A role's attributes and memberships decide whether it creates tables, and inherits CONNECT.
    """
    if any(map(obstacles.is_obstacle, changed)):  # such a database may not have been read yet
        return {*server.databases(), *(one.name for one in access.databases)}
    databases, roles = set(), set()
    for kind, _, name in (key.partition(":") for key in changed):
        if kind in ("database", "closed", "privileges"):
            databases.add(name)
        elif kind == "grant" and (quoted := _QUOTED.match(name)):
            databases.add(quoted[1].replace('""', '"'))
        elif kind in ("rights", "member_of", "inherit"):
            roles.add(name)
    return databases | databases_of(server, roles)


def group_name(database: str, level: str, schema: str | None = None) -> str:
    """A group's name; it ends in a digest where it would be too long or ambiguous."""
    parts = [database, level, *([] if schema is None else [schema])]
    name = GRANT_GROUPS + ":".join(parts)
    if len(name.encode()) <= _NAME_BYTES and not any(":" in part for part in parts):
        return name
    digest = hashlib.sha256(json.dumps(parts).encode()).hexdigest()[:12]
    return f"{name.encode()[: _NAME_BYTES - 13].decode(errors='ignore')}~{digest}"


def _wanted(database: Database) -> dict[Group, set[str]]:
    """The groups that a database should have, with their members."""
    found: dict[Group, set[str]] = {}
    for one in database.grants or ():
        group = Group(group_name(database.name, one.level, one.schema), one.level, one.schema)
        found.setdefault(group, set()).add(one.role)
    return found


def _in_words(grants: Iterable[tuple[str, str | None]]) -> str:
    """Levels and their schemas, as in `read; write in billing, jobs`."""
    schemas: dict[str, list[str]] = {}
    everywhere = []
    for level, schema in grants:
        if schema is None:
            everywhere.append(level)
        else:
            schemas.setdefault(level, []).append(schema)
    named = (f"{level} in {', '.join(sorted(some))}" for level, some in schemas.items())
    return "; ".join(sorted((*everywhere, *named)))


def attributes(access: PostgresAccess) -> dict[str, Attribute]:
    """What the databases with `grants` should be like."""
    return {
        key: Attribute(value, OnChange.RELOAD, label)
        for database in access.databases
        for (key, label), value in _values(database)
    }


def _values(database: Database) -> Iterator[tuple[tuple[str, str], str]]:
    if database.grants is None or database.drop:
        return
    yield _closed_key(database.name), CLOSED
    by_role: dict[str, list[tuple[str, str | None]]] = {}
    for one in database.grants:
        by_role.setdefault(one.role, []).append((one.level, one.schema))
    for role, its in by_role.items():
        yield _grant_key(database.name, role), _in_words(its)
    yield _privileges_key(database.name), COMPLETE


class Pass:
    """One pass over a primary's databases, which works out only once what they have in common."""

    def __init__(self, access: PostgresAccess) -> None:
        self.access = access
        self.leaving = {one.name for one in access.roles if one.drop}
        self.wanted_by = {
            name: one.name
            for one in access.databases
            if one.grants is not None and not one.drop
            for name in (group_name(one.name, _MARK), *(group.name for group in _wanted(one)))
        }
        """The database of each group that should be there."""
        self._shared: SharedCatalogs | None = None
        self._planned: Memberships | None = None

    @cached_property
    def own_roles(self) -> set[str]:
        """The cluster's own roles, which connect to the database postgres only."""
        return {POOLER, *(role.name for role in self.access.roles if role.managed_by_patroni)}

    def shared(self, server: PostgresClient) -> SharedCatalogs:
        if self._shared is None:
            self._shared = SharedCatalogs(server)
        return self._shared

    def planned(self, server: PostgresClient) -> Memberships:
        """The memberships once those of the stack file are in effect, without pgstead's groups."""
        if self._planned is None:
            held = self.shared(server).memberships.of_member
            groups = {name: tuple(one.group for one in its) for name, its in held.items()}
            groups |= {r.name: r.member_of for r in self.access.roles if r.member_of is not None}
            self._planned = Memberships(
                Membership(group, name)
                for name, its in groups.items()
                for group in its
                if not group.startswith(GRANT_GROUPS)
            )
        return self._planned

    def managed(
        self, server: PostgresClient, recorded: Collection[str]
    ) -> Iterator[tuple[Database, bool]]:
        """The databases that should have grants or still have some, and whether they can be asked.

        One that is not in the stack file counts only if it had grants there: `recorded` keys tell.
        """
        groups_of = self.shared(server).groups_of
        if not groups_of and not self.wanted_by:
            return
        listed = {one.name: one for one in self.access.databases}
        for name, there in server.databases().items():
            database = listed.get(name, Database(name, there.owner))
            ours = name in listed or _closed_key(name)[0] in recorded
            if ours and not database.drop and (name in groups_of or database.grants is not None):
                yield database, there.allows_connections and not there.invalid

    def converge_in(self, server: PostgresClient, database: Database) -> None:
        """Bring one database's grants to what they should be; `server` is connected to it."""
        held = _Held(server, self, database)
        mark = held.all_groups.get(held.mark)
        groups = [*held.groups.values(), *filter(None, [mark])]
        if held.lent or any(group.homes - {database.name, ""} for group in groups):
            self._shared = None  # another database will find its groups changed, as after a rename
        _converge(held)


class _Held:
    """What one database has, beside what the stack file wants; `server` is connected to it."""

    def __init__(self, server: PostgresClient, whole: Pass, database: Database) -> None:
        self.server, self.whole, self.database = server, whole, database
        self.name = database.name
        self.wanted = _wanted(database)
        self.mark = group_name(self.name, _MARK)
        self.leaving = whole.leaving
        self.shared = whole.shared(server)
        self.all_groups = self.shared.groups
        names = (*self.shared.groups_of.get(self.name, ()), *(group.name for group in self.wanted))
        self.groups = {name: self.all_groups[name] for name in names if name in self.all_groups}
        self.lent = {n for n in self.groups if whole.wanted_by.get(n, self.name) != self.name}
        """Those of its groups whose names another database needs now."""
        self.marks = [one for one in self.groups.values() if one.is_mark]
        self.on_database = self.shared.on_database.get(self.name, [])
        self.connecting: dict[str, list[str | None]] = {}
        """The roles that have CONNECT, with its grantors."""
        for role, privilege, grantor in self.on_database:
            if privilege == "CONNECT":
                self.connecting.setdefault(role, []).append(grantor)

    @property
    def admitted(self) -> set[str]:
        """The roles that may connect, as may their members."""
        return {self.database.owner, *(one.role for one in self.database.grants or ())}

    def catalog(self) -> Catalog:
        """What it holds now, without the default privileges of the roles that are leaving."""
        found = privileges.read(self.server)
        creators = self.shared.creators(self.name, found.objects, {g.schema for g in self.wanted})
        return replace(
            found,
            defaults=[one for one in found.defaults if one.creator not in self.leaving],
            creators={schema: roles - self.leaving for schema, roles in creators.items()},
        )

    def open_to_all(self, catalog: Catalog) -> list[str]:
        """What all roles have: CONNECT, and before PostgreSQL 15 CREATE in the schema public."""
        held = {"CONNECT": self.on_database, "CREATE": _on_public_schema(catalog)}
        return [name for name, entries in held.items() if _grantors(entries, PUBLIC, name)]

    def reopened(self) -> set[str]:
        """What all roles had before the database was closed."""
        return {privilege for one in self.marks for privilege in one.about["reopen"]}

    def let_in(self) -> set[str]:
        """The roles that have CONNECT from pgstead themselves."""
        return {member for one in self.marks for member in one.members}

    @cached_property
    def not_inheriting(self) -> set[str]:
        """The admitted logins that get no CONNECT from their groups (NOINHERIT)."""
        return self.shared.not_inheriting(self.admitted) - {self.database.owner} - self.leaving

    def copied(self, catalog: Catalog) -> list[Group]:
        """The groups of other databases, whose privileges came with a template or a dump."""
        others = (name for name in catalog.grantees if name not in self.groups)
        return [Group(name) for name in others if name in self.all_groups]

    def connects(self, role: str) -> bool:
        return None in self.connecting.get(role, ())


def _on_public_schema(catalog: Catalog) -> list[Entry]:
    schemas = (objects for objects in catalog.objects if objects.kind == "schema")
    return [entry for schema in schemas if schema.schema == "public" for entry in schema.entries]


def _grantors(entries: Iterable[Entry], role: str, privilege: str) -> list[str | None]:
    return [entry.grantor for entry in entries if entry[:2] == (role, privilege)]


def seen(
    server: PostgresClient,
    access: PostgresAccess,
    connect: Connect,
    recorded: Mapping[str, Value],
    *,
    only: Collection[str] | None = None,
) -> Seen:
    """The grants on the primary, or in `only` some databases; `recorded` is what the state has."""
    found, whole, asked = Seen(), Pass(access), []

    def not_seen(database: Database, reason: str) -> None:
        for key in (_closed_key(database.name), *dict(_values(database))):
            found.add(key, Unknown(reason))

    for database, answers in whole.managed(server, recorded):
        if only is not None and database.name not in only:
            not_seen(database, "was not changed")
        elif answers:
            asked.append(database)
        else:  # its repair must not wait for this
            found.values |= {key: recorded.get(key) for (key, _), _ in _values(database)}
    with counting("the grants of the databases to be checked", asked) as databases:
        for database in databases:
            try:
                with connect(database.name) as inside:
                    _look(_Held(inside, whole, database), found)
            except ClientError as error:
                not_seen(database, error.message)
    return found


def _look(held: _Held, found: Seen) -> None:
    name = held.name
    granted: dict[str, list[tuple[str, str | None]]] = {}
    wanted = {group.name: group for group in held.wanted}
    for group, one in held.groups.items():
        level, schema = one.about.get("level"), one.about.get("schema")
        if group in wanted:
            _, level, schema = wanted[group]
        elif level is None or group != group_name(name, level, schema):
            level, schema = f"member of {group}", None  # the database had another name
        for member in () if one.is_mark else sorted(one.members):
            granted.setdefault(member, []).append((str(level), schema))
    for role, grants in granted.items():
        found.add(_grant_key(name, role), _in_words(grants))
    if held.database.grants is None:
        found.add(_closed_key(name), CLOSED)
        if "CONNECT" in held.reopened():
            found.notes.append(
                f"all roles may connect to database {name} again; `grants: {{}}` keeps it closed"
            )
        return
    catalog = held.catalog()
    opened = held.open_to_all(catalog)
    words = {"CONNECT": "all roles may connect", "CREATE": "all roles may create in schema public"}
    found.add(_closed_key(name), ", and ".join(map(words.__getitem__, opened)) or CLOSED)
    new = {one for one in held.wanted if one.name in held.groups and catalog.is_new_to(one)}
    older = [group for group in held.wanted if group.name in held.groups and group not in new]
    repairs = privileges.repairs(catalog, [*older, *held.copied(catalog)])
    of_groups = list(_differences(held, opened))
    if (new or repairs) and not of_groups and not any(repair.by_hand for repair in repairs):
        found.outgrown.append(_privileges_key(name)[0])
    wrong = [*privileges.in_words(repairs), *of_groups]
    wrong += sorted({f"none yet in the new schema {one.schema}" for one in new})
    found.add(_privileges_key(name), "; ".join(wrong) or COMPLETE)
    found.notes += _notes(held, catalog, opened)


def _differences(held: _Held, opened: Collection[str]) -> Iterator[str]:
    """What is wrong with the groups that exist. Those to come and to go show as grants."""
    there = [group for group in held.wanted if group.name in held.groups]
    direct = set() if "CONNECT" in opened else held.not_inheriting
    lacking = [role for role in (*(g.name for g in there), *direct) if not held.connects(role)]
    if lacking:
        yield f"CONNECT is missing for {some_of(lacking)}"
    if extra := held.let_in() - held.not_inheriting - held.leaving:
        yield f"CONNECT is no longer needed by {some_of(extra)}"
    kept = {held.mark, *(group.name for group in there)}
    if unused := [name for name, one in held.groups.items() if not (name in kept or one.members)]:
        yield f"no longer needed: {some_of(unused)}"


def _notes(held: _Held, catalog: Catalog, opened: Collection[str]) -> Iterator[str]:
    name = held.name
    if "CONNECT" in opened and (losing := _losing(held)):
        yield (
            f"these roles lose access to database {name}, unless you add them to its `grants`:"
            f" {', '.join(losing)}"
        )
    for schema in sorted({g.schema for g in held.wanted if g.schema} - catalog.schemas):
        yield (
            f"database {name} has no schema {schema} yet: run `pgstead up` once it is there,"
            " to grant it"
        )
    if held.wanted:
        yield from _of_row_security(name, catalog)
    grantees = {one.role for one in held.database.grants or ()}
    for role in sorted(held.not_inheriting & grantees):
        yield f"role {role} has NOINHERIT, so it needs SET ROLE to use its grant in database {name}"
    expected = {held.database.owner, DATABASE_OWNER}
    others = {role: [words] for role, words in privileges.of_others(catalog, expected).items()}
    ours = {PUBLIC, *expected, *held.let_in()}
    for role, privilege, _ in held.on_database:
        if role not in ours and role not in held.all_groups:
            others.setdefault(role, []).append(f"{privilege} on the database")
    for role in sorted(others)[:_LISTED]:
        who = "all roles keep" if role == PUBLIC else f"role {role} keeps"
        yield f"{who} what others granted in database {name}: {'; '.join(others[role])}"
    if len(others) > _LISTED:
        yield f"{len(others) - _LISTED} more roles keep what others granted in database {name}"


def _of_row_security(database: str, catalog: Catalog) -> Iterator[str]:
    bypasses = [name for one in catalog.objects if one.origin == "bypass" for name in one.names]
    if bypasses:
        yield (
            f"the grants of database {database} leave out what would bypass row-level security:"
            f" {some_of(bypasses)}"
        )
    if catalog.protected_parents:
        yield (
            f"new tables and views in database {database} get their grants only from the next"
            f" `pgstead up`: a new partition or child of {some_of(catalog.protected_parents)}"
            " would otherwise bypass row-level security"
        )


def _losing(held: _Held) -> list[str]:
    """The logins that can no longer connect once the database is closed; connected ones first."""
    keeping = held.whole.planned(held.server).members({*held.admitted, *held.connecting})
    keeping |= held.whole.own_roles | held.leaving
    sessions = held.shared.connected.get(held.name, set()) - keeping
    connected = sorted(name for name in sessions if name in held.shared.logins)
    idle = [name for name in held.shared.logins if name not in keeping and name not in sessions]
    listed = [some(idle, _LISTED)] if idle else []
    return [*(f"{name} (connected now)" for name in connected), *listed]


def converge(
    server: PostgresClient,
    access: PostgresAccess,
    connect: Connect,
    recorded: Collection[str] = (),
    *,
    only: Collection[str] | None = None,
) -> None:
    """Bring the grants of all databases, or `only` of some, to what they should be.

    The roles and databases must exist.
    """
    whole = Pass(access)
    managed = (database for database, answers in whole.managed(server, recorded) if answers)
    chosen = [database for database in managed if only is None or database.name in only]
    with counting("the grants of the databases to be changed", chosen) as databases:
        for database in databases:
            with connect(database.name) as inside:
                whole.converge_in(inside, database)
    groups = (SharedCatalogs(server) if chosen else whole.shared(server)).groups
    if unused := {name: one for name, one in groups.items() if not one.databases}:
        there = server.databases()
        for name, one in unused.items():
            if one.homes.isdisjoint(there):
                with suppress(ClientError):  # a copy of its database may still name it
                    server.drop_role(name)


def _converge(held: _Held) -> None:
    """New groups get their privileges first, and old ones lose theirs last.

    In between, one commit moves all members and closes the database. So what a role has before and
    after, it has all the time, also if this is interrupted.
    """
    server, groups = held.server, list(held.wanted)
    for start in range(0, len(groups), privileges.BATCH):
        batch = groups[start : start + privileges.BATCH]
        with server.transaction(flush=False):
            _create(held, {one.name: {"level": one.level, "schema": one.schema} for one in batch})
    catalog = privileges.repair(server, groups, held.catalog)
    kept = {group.name: members for group, members in held.wanted.items()}
    with server.transaction():
        if held.database.grants is None:
            _reopen(held, catalog)
        else:
            kept[held.mark] = _close(held, catalog)
        for name in (kept.keys() | held.groups.keys()) - held.lent:
            members = set(held.all_groups[name].members if name in held.all_groups else ())
            for role in kept.get(name, set()) - members:
                server.grant_role(name, role)
            for role in members - kept.get(name, set()):
                server.revoke_role(name, role)
    old = held.groups.keys() - kept.keys()
    if going := [*map(Group, old), *held.copied(catalog)]:
        privileges.repair(server, going, held.catalog)
        with counting("the groups that are no longer needed to be removed", old) as names:
            for name in names:
                _remove(held, name)


def _create(held: _Held, groups: Mapping[str, Mapping[str, object]]) -> None:
    """Have these groups there, with a comment about each, and with CONNECT."""
    for name, more in groups.items():
        about = {"database": held.name, **more}
        there = held.all_groups.get(name)
        if there is None:
            held.server.create_role(name)
        if there is None or there.about != about:
            comment = quote_literal(json.dumps(about))
            held.server.rows(f"comment on role {quote_ident(name)} is {comment}")
    if lacking := [name for name in groups if not held.connects(name)]:
        held.server.grant_connect(held.name, *lacking)


def _close(held: _Held, catalog: Catalog) -> set[str]:
    """Take away what all roles have; gives the roles that have CONNECT themselves instead."""
    server, owner, opened = held.server, held.database.owner, held.open_to_all(catalog)
    _create(held, {held.mark: {"reopen": sorted(held.reopened() if held.marks else opened)}})
    if "CONNECT" in opened:
        server.grant_connect(held.name, owner)
        _shut_out(held, PUBLIC)
    if "CREATE" in opened:
        heir = DATABASE_OWNER if server.version >= _FIRST_WITH_DATABASE_OWNER else owner
        server.rows(f"grant create on schema public to {quote_ident(heir)}")
        for grantor in _grantors(_on_public_schema(catalog), PUBLIC, "CREATE"):
            server.rows(as_grantor(grantor, "revoke create on schema public from public"))
    direct = held.not_inheriting
    new = {role for role in direct if not held.connects(role)}
    if new:
        server.grant_connect(held.name, *new)
    _revoke_connect(server, held.name, held.let_in() - direct)
    return new | (held.let_in() & direct)


def _reopen(held: _Held, catalog: Catalog) -> None:
    if "CONNECT" in held.reopened():
        held.server.grant_connect(held.name, PUBLIC)
    if "CREATE" in held.reopened() and "public" in catalog.schemas:
        held.server.rows("grant create on schema public to public")
    _revoke_connect(held.server, held.name, held.let_in())


def _revoke_connect(
    server: PostgresClient, database: str, roles: Iterable[str], grantor: str | None = None
) -> None:
    for role in roles:
        on = f"database {quote_ident(database)}"
        server.rows(as_grantor(grantor, f"revoke connect on {on} from {quote_ident(role)} cascade"))


def _shut_out(held: _Held, role: str) -> None:
    """Take CONNECT from a role, whoever granted it."""
    for grantor in held.connecting.get(role, ()):
        _revoke_connect(held.server, held.name, [role], grantor)


def _remove(held: _Held, name: str) -> None:
    """Remove a group from the database, and from the server unless something else needs it."""
    server = held.server
    with server.patiently(f"the removal of role {name}"), server.transaction():
        _shut_out(held, name)
        if server.version < _FIRST_TO_TRACK_INITIAL_PRIVILEGES:
            server.rows(_FORGET_INITIAL, name)
        if name in held.lent:
            return
        server.rows(f"comment on role {quote_ident(name)} is null")
        if not server.rows(_OWNS, name):  # then DROP OWNED only revokes
            with suppress(ClientError), server.transaction():
                server.rows(f"set local lock_timeout to '1s'; drop owned by {quote_ident(name)}")
            with suppress(ClientError), server.transaction():
                server.drop_role(name)


def release(server: PostgresClient, access: PostgresAccess, connect: Connect) -> None:
    """Take back what would keep PostgreSQL from dropping the roles with `drop: true`."""
    leaving = {one.name for one in access.roles if one.drop}
    # A copy of a database has default privileges too.
    if not (used := databases_of(server, leaving)) or not (groups := SharedCatalogs(server).groups):
        return
    for one in groups.values():
        for database in one.databases if one.is_mark else ():
            _revoke_connect(server, database, leaving.intersection(one.members))
    there = server.databases().items()
    asked = [name for name, d in there if name in used and d.allows_connections and not d.invalid]
    with counting("the databases to release the roles that are dropped", asked) as names:
        for name in names:
            with connect(name) as inside:
                found = privileges.defaults(inside)
                ours = (one for one in found if one.creator in leaving and one.grantee in groups)
                for repair in privileges.of_defaults(ours, lacks=False):
                    inside.rows(repair.statement)
