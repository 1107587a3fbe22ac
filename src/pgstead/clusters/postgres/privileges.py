"""The privileges on one database's schemas, tables and sequences, today's and future ones.

`read` asks the catalog, `repairs` and `of_others` are pure, and `repair` changes what differs.
"""

from __future__ import annotations

import time
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import NamedTuple

from pgstead.agent.common.sql import quote_ident
from pgstead.agent.common.units import some
from pgstead.clients.postgres import PostgresClient
from pgstead.errors import ClientError, NotReady
from pgstead.membership import GRANT_GROUPS, OWN_SCHEMAS
from pgstead.waiting import wait

PUBLIC = "public"
"""As a grantee, all roles. No role can have this name."""

PRIVILEGES = {
    "read": {"schema": {"USAGE"}, "table": {"SELECT"}, "sequence": {"SELECT"}},
    "write": {
        "schema": {"USAGE"},
        "table": {"SELECT", "INSERT", "UPDATE", "DELETE"},
        "sequence": {"SELECT", "USAGE"},
    },
}

BATCH = 100
"""Objects in one transaction: each takes a lock, and a change of it waits for the commit."""

BUSY_SECONDS = 30.0
"""For other transactions to let go of a table."""

_SCHEMAS = """
with members as (select classid, objid from pg_depend where deptype = 'e'),
dumped as (select unnest(extconfig) as oid from pg_extension),
schemas as (
  select oid, nspname, nspowner, nspacl,
    oid in (select objid from members where classid = 'pg_namespace'::regclass) as of_extension
  from pg_namespace
  where nspname !~ '^pg_' and nspname <> 'information_schema' and nspname <> all(%s))
"""

# Objects with the same privileges are one row. What an extension creates in its own schema
# later on, such as TimescaleDB's chunks, gets its privileges from that extension. Its views that
# can only be read are left out too: an update recreates them, with the default privileges, and to
# revoke those would end the rollback of a major upgrade.
_OBJECTS = f"""{_SCHEMAS},
objects (kind, schema, name, origin, lockable, owner, acl) as (
  select 'schema', nspname, quote_ident(nspname),
    case when not of_extension then 'user'
      when oid in (select relnamespace from pg_class join dumped using (oid)) then 'dumped'
      else 'extension' end,
    false, nspowner, nspacl
  from schemas
  union all
  select case relkind when 'S' then 'sequence' else 'table' end, nspname,
    format('%%I.%%I', nspname, relname),
    case when c.oid in (select oid from dumped) then 'dumped'
      when member then 'extension' else 'user' end,
    relkind in ('r', 'p'), relowner, relacl
  from pg_class as c join schemas on schemas.oid = relnamespace, lateral (
    select c.oid in (select objid from members where classid = 'pg_class'::regclass)
  ) as its (member)
  where relkind in ('r', 'p', 'v', 'm', 'f', 'S') and case when not member then not of_extension
    when relkind = 'v' then pg_relation_is_updatable(c.oid, true) <> 0 else true end
  union all
  select 'column', nspname, format('%%I.%%I.%%I', nspname, relname, attname),
    'user', false, relowner, attacl
  from pg_attribute join pg_class as c on c.oid = attrelid
    join schemas on schemas.oid = relnamespace
  where attacl is not null and not attisdropped and not of_extension)
select kind, schema::text, array_agg(name), origin, lockable, (
  select json_agg(json_build_array(
    case grantee when 0 then 'public' else pg_get_userbyid(grantee) end,
    privilege_type, grantor = owner))
  from aclexplode(nullif(acl, '{{}}')) where grantee <> owner)
from objects group by kind, schema, origin, lockable, owner, acl
"""  # noqa: S608 - constants only

_DEFAULTS = """
select pg_get_userbyid(defaclrole)::text, nspname::text,
  case defaclobjtype when 'r' then 'table' when 'S' then 'sequence' else 'schema' end,
  case grantee when 0 then 'public' else pg_get_userbyid(grantee)::text end, privilege_type
from pg_default_acl left join pg_namespace on pg_namespace.oid = defaclnamespace,
  aclexplode(nullif(defaclacl, '{}'))
where defaclobjtype in ('r', 'S', 'n') and grantee <> defaclrole
"""

# For pg_has_role, a superuser is a member of every role.
_CREATORS = f"""{_SCHEMAS},
places (owner, acl) as (
  select nspowner, nspacl from schemas
  union all select datdba, datacl from pg_database where datname = current_database()),
allowed (role) as (
  select owner from places
  union select grantee from places, aclexplode(nullif(acl, '{{}}'))
  where privilege_type = 'CREATE' and grantee <> 0)
select rolname::text from pg_roles
where rolname !~ '^pg_' and not starts_with(rolname, %s)
  and exists (select from allowed where pg_has_role(pg_roles.oid, role, 'member'))
"""  # noqa: S608 - constants only


class Group(NamedTuple):
    """One of pgstead's roles, which should have a `level` in a `schema`, or in all of them.

    Without a level it should have nothing.
    """

    name: str
    level: str | None = None
    schema: str | None = None


class Entry(NamedTuple):
    """A privilege that a role has. A superuser grants and revokes in the owner's name."""

    grantee: str
    privilege: str
    by_owner: bool = True


class Objects(NamedTuple):
    """Objects of a `kind` that have the same privileges; their `names` are quoted.

    Their `origin` is `user`, `extension`, or `dumped`: an extension's, with data that pg_dump
    reads.
    """

    kind: str
    schema: str
    names: Sequence[str]
    origin: str = "user"
    lockable: bool = False
    entries: Sequence[Entry] = ()


class Default(NamedTuple):
    """A privilege on each object of a `kind` that `creator` will make, in a `schema` or in any."""

    creator: str
    schema: str | None
    kind: str
    grantee: str
    privilege: str


@dataclass(frozen=True, slots=True)
class Catalog:
    """What a database holds; `creators` are the roles that may create something in it."""

    objects: Sequence[Objects]
    defaults: Collection[Default] = ()
    creators: Collection[str] = ()

    @property
    def schemas(self) -> set[str]:
        return {one.schema for one in self.objects}

    @property
    def grantees(self) -> set[str]:
        on_objects = {entry.grantee for one in self.objects for entry in one.entries}
        return on_objects | {one.grantee for one in self.defaults}

    def is_new_to(self, group: Group) -> bool:
        """Whether the schema of a group is there by now, and the group has nothing yet."""
        return group.schema in self.schemas and group.name not in self.grantees


@dataclass(frozen=True, slots=True)
class Repair:
    """Privileges that a group lacks, or should not have, on the objects with these quoted names.

    For `future` objects, in one `schema` or in any, the names are those of their creators.
    """

    lacks: bool
    privileges: tuple[str, ...]
    group: str
    kind: str
    names: Sequence[str]
    lockable: bool = False
    future: bool = False
    schema: str | None = None

    @property
    def statement(self) -> str:
        names, privileges = ", ".join(self.names), ", ".join(self.privileges)
        verb, whom = ("grant", "to {}") if self.lacks else ("revoke", "from {} cascade")
        whom = whom.format(quote_ident(self.group))
        if self.future:
            where = "" if self.schema is None else f" in schema {quote_ident(self.schema)}"
            change = f"{verb} {privileges} on {self.kind}s {whom}"
            return f"alter default privileges for role {names}{where} {change}"
        # GRANT takes no lock, so a concurrent ALTER TABLE or TRUNCATE would fail with "tuple
        # concurrently updated". With this lock they wait; reads and writes do not.
        tables = ", ".join(f"only {name}" for name in self.names)
        lock = f"lock table {tables} in access share mode; " if self.lockable else ""
        return f"{lock}{verb} {privileges} on {self.kind} {names} {whom}"


def read(server: PostgresClient, leaving: Collection[str] = ()) -> Catalog:
    """The database that `server` is connected to; without the defaults of `leaving` roles."""
    own = list(OWN_SCHEMAS)
    with server.transaction():
        server.rows("set local jit to off")  # compiling would take longer than the query
        objects = [
            Objects(kind, schema, sorted(names), origin, lockable, [Entry(*e) for e in acl or ()])
            for kind, schema, names, origin, lockable, acl in server.rows(_OBJECTS, own)
        ]
        creators = {name for (name,) in server.rows(_CREATORS, own, GRANT_GROUPS)}
    staying = [one for one in defaults(server) if one.creator not in leaving]
    return Catalog(objects, staying, creators - set(leaving))


def defaults(server: PostgresClient) -> list[Default]:
    """The default privileges in the database that `server` is connected to."""
    return [Default(*row) for row in server.rows(_DEFAULTS)]


def repairs(catalog: Catalog, groups: Collection[Group]) -> list[Repair]:
    """What gives the groups exactly their privileges. Future objects come first: none is missed."""
    names = {group.name for group in groups}
    held = {one for one in catalog.defaults if one.grantee in names}
    wanted = {one for group in groups for one in _wanted_defaults(catalog, group)}
    return [
        *of_defaults(wanted - held, lacks=True),
        *of_defaults(held - wanted, lacks=False),
        *(one for group in groups for some in catalog.objects for one in _of_objects(some, group)),
    ]


def _wanted_defaults(catalog: Catalog, group: Group) -> Iterator[Default]:
    if group.level is None or group.schema not in (None, *catalog.schemas):
        return
    for kind, privileges in PRIVILEGES[group.level].items():
        if kind != "schema" or group.schema is None:
            for creator in catalog.creators:
                yield from (Default(creator, group.schema, kind, group.name, p) for p in privileges)


def of_defaults(found: Iterable[Default], *, lacks: bool) -> Iterator[Repair]:
    """The repairs that add these default privileges, or remove them."""
    alike: dict[tuple[str, str, str | None, str], list[str]] = {}
    for one in found:
        key = (one.grantee, one.kind, one.schema, one.privilege)
        alike.setdefault(key, []).append(quote_ident(one.creator))
    for (group, kind, schema, privilege), creators in alike.items():
        yield Repair(lacks, (privilege,), group, kind, sorted(creators), future=True, schema=schema)


def _of_objects(some: Objects, group: Group) -> Iterator[Repair]:
    if some.kind == "column":
        return
    wanted: set[str] = set()
    if group.level and group.schema in (None, some.schema) and some.origin != "extension":
        # An extension may run what its tables say, as a superuser: nobody gets to write them.
        wanted = PRIVILEGES[group.level if some.origin == "user" else "read"][some.kind]
    held = {one.privilege for one in some.entries if one.grantee == group.name and one.by_owner}
    for lacks, privileges in ((True, wanted - held), (False, held - wanted)):
        if privileges:
            which = tuple(sorted(privileges))
            yield Repair(lacks, which, group.name, some.kind, some.names, some.lockable)


def in_words(found: Collection[Repair]) -> Iterator[str]:
    """What differs, in a few words however many objects there are."""
    for lacks, words in ((True, "missing on"), (False, "too wide on")):
        alike: dict[str, set[str]] = {}
        for one in found:
            if one.lacks == lacks:
                alike.setdefault(_FUTURE if one.future else one.kind, set()).update(one.names)
        if alike:
            yield f"{words} {_places(alike)}"


def of_others(catalog: Catalog, expected: Collection[str]) -> dict[str, str]:
    """What pgstead did not grant, in words by role; without the `expected` roles."""
    privileges: dict[str, set[str]] = {}
    places: dict[str, dict[str, set[str]]] = {}

    def add(grantee: str, privilege: str, kind: str, names: Iterable[str]) -> None:
        if grantee not in expected:
            privileges.setdefault(grantee, set()).add(privilege)
            places.setdefault(grantee, {}).setdefault(kind, set()).update(names)

    for alike in catalog.objects:
        for grantee, privilege, by_owner in alike.entries if alike.origin == "user" else ():
            ours = grantee.startswith(GRANT_GROUPS) and by_owner and alike.kind != "column"
            if not ours and (alike.kind, alike.schema, grantee) != ("schema", "public", PUBLIC):
                add(grantee, privilege, alike.kind, alike.names)
    for one in catalog.defaults:
        if not one.grantee.startswith(GRANT_GROUPS):
            add(one.grantee, one.privilege, _FUTURE, [quote_ident(one.creator)])
    return {
        role: f"{', '.join(sorted(privileges[role]))} on {_places(places[role])}" for role in places
    }


_FUTURE = "what is created by"


def _places(names: Mapping[str, Collection[str]]) -> str:
    return "; ".join(
        f"{kind}{'s' if len(objects) > 1 and kind != _FUTURE else ''} {some_of(objects)}"
        for kind, objects in sorted(names.items())
    )


def some_of(names: Collection[str], most: int = 3) -> str:
    return some(sorted(names), most)


def repair(server: PostgresClient, groups: Collection[Group], leaving: Collection[str]) -> None:
    """Give the groups exactly their privileges, while applications go on.

    Raises `NotReady` if other transactions hold a table for too long.
    """
    failed: dict[str, str] = {}
    end = time.monotonic() + BUSY_SECONDS

    def attempt() -> bool:
        failed.clear()
        for whole in repairs(read(server, leaving), groups):
            for start in range(0, len(whole.names), BATCH):
                batch = replace(whole, names=whole.names[start : start + BATCH])
                if error := _tried(server, batch):
                    for name in batch.names:
                        alone = replace(batch, names=[name])
                        if said := error if time.monotonic() > end else _tried(server, alone):
                            failed[name] = said
        return not failed

    try:
        wait(attempt, deadline=BUSY_SECONDS, what="tables that are in use", interval=(0.2, 1.0))
    except NotReady:
        raise NotReady(
            f"cannot change the privileges of {some_of(failed)}: {next(iter(failed.values()))}",
            hint="if a migration or another open transaction holds them, run `pgstead up` again"
            " once it has ended",
        ) from None


def _tried(server: PostgresClient, one: Repair) -> str:
    """Why it failed, if it did: a table may be locked, or dropped by now."""
    try:
        with server.transaction(flush=False):
            server.rows(f"set local lock_timeout to '100ms'; {one.statement}")
    except ClientError as error:
        return error.message
    return ""
