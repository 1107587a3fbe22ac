"""The privileges on one database's schemas, tables and sequences, today's and future ones.

`read` asks the catalog, `repairs` and `of_others` are pure, and `repair` changes what differs.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property
from typing import NamedTuple

from pgstead.agent.common.sql import quote_ident
from pgstead.agent.common.units import some
from pgstead.agent.postgres.row_security import BYPASSES
from pgstead.clients.postgres import PostgresClient
from pgstead.errors import ClientError, NotReady
from pgstead.membership import GRANT_GROUPS, OWN_SCHEMAS
from pgstead.waiting import Wait, pause, waiting_for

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
"""For other transactions to let go of a table, once nothing else is left to do."""

_SCHEMAS = """
with recursive members as (select classid, objid from pg_depend where deptype = 'e'),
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
_OBJECTS = f"""{_SCHEMAS}, {BYPASSES},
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
      when member then 'extension'
      when c.oid in (select oid from bypasses) then 'bypass' else 'user' end,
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
    privilege_type, case when grantor <> owner then pg_get_userbyid(grantor) end))
  from aclexplode(nullif(acl, '{{}}')) where grantee <> owner), pg_get_userbyid(owner)::text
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

_PROTECTED_PARENTS = """
select oid::regclass::text from pg_class
where relrowsecurity and relpersistence <> 't'
  and (relkind = 'p' or oid in (select inhparent from pg_inherits))
"""


class Group(NamedTuple):
    """One of pgstead's roles, which should have a `level` in a `schema`, or in all of them.

    Without a level it should have nothing.
    """

    name: str
    level: str | None = None
    schema: str | None = None


class Entry(NamedTuple):
    """A privilege that a role has. `grantor` is None for the owner, and so for a superuser."""

    grantee: str
    privilege: str
    grantor: str | None = None


class Objects(NamedTuple):
    """Objects of a `kind` that have the same privileges; their `names` are quoted.

    Their `origin` is `user`, `extension`, `dumped` (an extension's, with data that pg_dump reads),
    or `bypass` (a user's that shows another table's rows without its row-level security).
    """

    kind: str
    schema: str
    names: Sequence[str]
    origin: str = "user"
    lockable: bool = False
    entries: Sequence[Entry] = ()
    owner: str = ""


class Default(NamedTuple):
    """A privilege on each object of a `kind` that `creator` will make, in a `schema` or in any."""

    creator: str
    schema: str | None
    kind: str
    grantee: str
    privilege: str


@dataclass(frozen=True)
class Catalog:
    """What a database holds; `creators` may create something in a schema, or under None in any.

    `protected_parents` are tables with row-level security that have partitions or children. Default
    privileges would open each new one of those, so no future table is covered while there is one.
    """

    objects: Sequence[Objects]
    defaults: Collection[Default] = ()
    creators: Mapping[str | None, Collection[str]] = field(default_factory=dict)
    protected_parents: Collection[str] = ()

    @cached_property
    def schemas(self) -> set[str]:
        return {one.schema for one in self.objects}

    @cached_property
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
    `grantor` gave what is revoked, unless the owner did. It is `by_hand` unless ordinary use of the
    database explains it.
    """

    lacks: bool
    privileges: tuple[str, ...]
    group: str
    kind: str
    names: Sequence[str]
    lockable: bool = False
    future: bool = False
    schema: str | None = None
    grantor: str | None = None
    by_hand: bool = False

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
        return lock + as_grantor(self.grantor, f"{verb} {privileges} on {self.kind} {names} {whom}")


def as_grantor(grantor: str | None, statement: str) -> str:
    """A REVOKE, for a transaction. It removes only what the current role has granted."""
    if grantor is None:
        return statement
    return f"set local role {quote_ident(grantor)}; {statement}; set local role none"


def read(server: PostgresClient) -> Catalog:
    """The database that `server` is connected to, without its `creators`."""
    own = list(OWN_SCHEMAS)
    with server.patiently("the list of privileges"), server.transaction():
        server.rows("set local jit to off")  # compiling would take longer than the query
        objects = [
            Objects(kind, schema, sorted(names), origin, lockable, _entries(acl), owner)
            for kind, schema, names, origin, lockable, acl, owner in server.rows(_OBJECTS, own)
        ]
        parents = [name for (name,) in server.rows(_PROTECTED_PARENTS)]
        return Catalog(objects, defaults(server), protected_parents=parents)


def _entries(acl: Iterable[Sequence[str]] | None) -> list[Entry]:
    return [Entry(*fields) for fields in acl or ()]


def defaults(server: PostgresClient) -> list[Default]:
    """The default privileges in the database that `server` is connected to."""
    return [Default(*row) for row in server.rows(_DEFAULTS)]


def repairs(catalog: Catalog, groups: Collection[Group]) -> list[Repair]:
    """What gives the groups exactly their privileges. Future objects come first: none is missed."""
    by_name = {group.name: group for group in groups}
    held = {one for one in catalog.defaults if one.grantee in by_name}
    wanted = {one for group in groups for one in _wanted_defaults(catalog, group)}
    covered = {(default.creator, default.kind, default.grantee) for default in held}
    found = [*of_defaults(wanted - held, lacks=True), *of_defaults(held - wanted, lacks=False)]
    entitled: dict[str | None, list[str]] = {None: []}
    for group in groups:
        if group.level:
            entitled.setdefault(group.schema, []).append(group.name)
    for objects in catalog.objects:
        names = (*entitled[None], *entitled.get(objects.schema, ()))
        entries: dict[str, list[Entry]] = {name: [] for name in names}
        for entry in objects.entries:
            if entry.grantee in by_name:
                entries.setdefault(entry.grantee, []).append(entry)
        for name, its in entries.items():
            found += _of_objects(objects, by_name[name], its, covered)
    return found


def _wanted_defaults(catalog: Catalog, group: Group) -> Iterator[Default]:
    if group.level is None:
        return
    for kind, privileges in PRIVILEGES[group.level].items():
        if kind == "table" and catalog.protected_parents:
            continue
        if kind != "schema" or group.schema is None:
            for creator in catalog.creators.get(group.schema, ()):
                yield from (Default(creator, group.schema, kind, group.name, p) for p in privileges)


def of_defaults(found: Iterable[Default], *, lacks: bool) -> Iterator[Repair]:
    """The repairs that add these default privileges, or remove them."""
    alike: dict[tuple[str, str, str | None, str], list[str]] = {}
    for one in found:
        key = (one.grantee, one.kind, one.schema, one.privilege)
        alike.setdefault(key, []).append(quote_ident(one.creator))
    for (group, kind, schema, privilege), creators in alike.items():
        yield Repair(lacks, (privilege,), group, kind, sorted(creators), future=True, schema=schema)


def _of_objects(
    objects: Objects,
    group: Group,
    entries: Iterable[Entry],
    covered: Collection[tuple[str, str, str]],
) -> Iterator[Repair]:
    """`entries` are the group's; `covered` the creators, kinds and groups of default privileges."""
    kind, origin = objects.kind, objects.origin
    if kind == "column":
        return
    wanted: set[str] = set()
    if group.level and group.schema in (None, objects.schema) and origin in ("user", "dumped"):
        # An extension may run what its tables say, as a superuser: nobody gets to write them.
        wanted = PRIVILEGES[group.level if origin == "user" else "read"][kind]
    held: dict[str | None, set[str]] = {None: set()}
    for entry in entries:
        held.setdefault(entry.grantor, set()).add(entry.privilege)
    repair = Repair(False, (), group.name, kind, objects.names, objects.lockable)
    if missing := tuple(sorted(wanted - held[None])):
        was_given = (objects.owner, kind, group.name) in covered
        yield replace(repair, lacks=True, privileges=missing, by_hand=was_given)
    for grantor, privileges in held.items():
        if extra := tuple(sorted(privileges - wanted)):
            yield replace(repair, privileges=extra, grantor=grantor, by_hand=origin != "bypass")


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
        for grantee, privilege, _ in alike.entries if alike.origin in ("user", "bypass") else ():
            ours = grantee.startswith(GRANT_GROUPS) and alike.kind != "column"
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


def repair(
    server: PostgresClient, groups: Collection[Group], look: Callable[[], Catalog]
) -> Catalog:
    """Give the groups exactly their privileges, while applications go on; the catalog confirms it.

    `look` reads that catalog, and its last answer is returned. Raises `NotReady` if it no longer
    gets on, as when other transactions hold a table.
    """
    fewest, end = math.inf, math.inf
    failed: dict[str, str] = {}
    with waiting_for("the privileges to be changed", math.inf) as shown:
        while needed := repairs(catalog := look(), groups):
            count = sum(len(repair.names) for repair in needed)
            if count < fewest:
                fewest, end = count, time.monotonic() + BUSY_SECONDS
            elif time.monotonic() > end:
                raise _stuck(needed, failed)
            else:
                pause(0.5)
            failed = _apply(server, needed, shown)
    return catalog


def _apply(server: PostgresClient, needed: Sequence[Repair], shown: Wait) -> dict[str, str]:
    """Try each repair once; gives the errors by the name of the object."""
    failed: dict[str, str] = {}
    done, total = 0, sum(len(repair.names) for repair in needed)
    last_success = time.monotonic()
    for whole in needed:
        for start in range(0, len(whole.names), BATCH):
            shown.reason = f"{done} of {total} are done"
            pause(0)
            names = whole.names[start : start + BATCH]
            batch_error = _tried(server, replace(whole, names=names))
            for name in names:
                error = batch_error
                if error and time.monotonic() < last_success + BUSY_SECONDS:
                    error = _tried(server, replace(whole, names=[name]))
                if error:
                    failed[name] = error
                else:
                    done, last_success = done + 1, time.monotonic()
    if failed:
        shown.reason = f"{some_of(failed)}: {next(iter(failed.values()))}"
    return failed


def _stuck(needed: Sequence[Repair], failed: Mapping[str, str]) -> NotReady:
    names = {name for repair in needed for name in repair.names}
    reason = next(iter(failed.values()), "the server accepts the change, and they stay as they are")
    hint = (
        "if a migration or another open transaction holds them, run `pgstead up` again"
        " once it has ended"
    )
    if grantors := {repair.grantor for repair in needed if repair.grantor}:
        hint += f"; otherwise run REVOKE GRANT OPTION FOR ... FROM {some_of(grantors)} CASCADE"
    return NotReady(f"cannot change the privileges of {some_of(names)}: {reason}", hint=hint)


def _tried(server: PostgresClient, one: Repair) -> str:
    """Why it failed, if it did: a table may be locked, or dropped by now."""
    try:
        with server.transaction(flush=False):
            server.rows(f"set local lock_timeout to '100ms'; {one.statement}")
    except ClientError as error:
        return error.message
    return ""
