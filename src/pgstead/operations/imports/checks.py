"""What an import would copy and change, and what is in its way. `rehearsal` tries the copy."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field

from pgstead.agent.common.units import counted, format_size, some
from pgstead.agent.postgres import role_code
from pgstead.clusters.imports import catalog, fence, obstacles, replication
from pgstead.clusters.imports.catalog import OWN, Table
from pgstead.clusters.imports.sides import NAME, Database, own_name
from pgstead.errors import CommandFailed, SpecError
from pgstead.operations.imports import fit, logins, rehearsal
from pgstead.operations.imports.ends import Ends
from pgstead.operations.imports.record import Moving, Record
from pgstead.operations.imports.restore import has_database

OLDEST = 12
LONGEST_NAME = 63

RATE = 20e6
"""Bytes a second at which a table is copied or made equal: about what `make bench` finds."""

SYSTEM = "SELECT system_identifier::text FROM pg_control_system()"
_STARTED = "SELECT extract(epoch FROM pg_postmaster_start_time())::int8"

_PUBLICATION = f"SELECT true FROM pg_publication WHERE pubname = '{NAME}'"

_DATABASES = """
SELECT datname, datallowconn AND has_database_privilege(oid, 'CONNECT'),
  pg_has_role(datdba, 'USAGE')
FROM pg_database WHERE NOT datistemplate ORDER BY 1"""

_OF_PROVIDERS = (
    "rdsadmin",
    "cloudsqladmin",
    "alloydbadmin",
    "alloydbmetadata",
    "_aiven",
    "_dodb",
    "_supabase",
    "azure_maintenance",
    "azure_sys",
)
"""Databases that managed services keep for themselves."""

_REPLICATION = """
SELECT current_setting('wal_level'),
  current_setting('max_replication_slots')::int - (SELECT count(*) FROM pg_replication_slots),
  current_setting('max_wal_senders')::int - (SELECT count(*) FROM pg_stat_replication),
  current_setting('max_slot_wal_keep_size', true)"""

_TOO_LOW = """
SELECT format('%s to %s', name, needed)
FROM (VALUES ('max_logical_replication_workers', 0), ('max_worker_processes', 1), ('{origins}', 0))
    AS limits (name, launcher),
  LATERAL (SELECT count(*) + {databases} + launcher FROM pg_subscription) AS wanted (needed)
WHERE current_setting(name)::int < needed ORDER BY name"""

_LIMITS_ORIGINS_APART = 18

_LEFT_BEHIND = f"""{OWN}
SELECT ARRAY(SELECT subname::text FROM pg_subscription JOIN pg_database d ON d.oid = subdbid
    WHERE datname = current_database()),
  ARRAY(SELECT slot_name::text FROM pg_replication_slots WHERE database = current_database()
    AND NOT starts_with(slot_name, '{NAME}')),
  ARRAY(SELECT name FROM relations WHERE reltablespace <> 0),
  ARRAY(SELECT name FROM relations WHERE relkind = 'm' AND relispopulated)"""

_LARGE_OBJECTS = """
SELECT count(*), count(*) FILTER (WHERE NOT pg_has_role(lomowner, 'USAGE')),
  pg_relation_size('pg_largeobject') FROM pg_largeobject_metadata"""


@dataclass(frozen=True, slots=True)
class Found:
    """A database of the source: its bytes, and those `apart`, which the cut-over has to read."""

    source: str
    target: str
    tables: int
    size: int
    apart: int


@dataclass(slots=True)
class Checked:
    """What `pgstead import --check` finds; `method` is `logical` or `dump`.

    `changes` are what the import does to the source. `no_way_back` is why `--back` would fail.
    """

    source: str
    source_version: int
    target_version: int
    method: str = "logical"
    databases: list[Found] = field(default_factory=list)
    roles: list[str] = field(default_factory=list)
    changes: list[str] = field(default_factory=list)
    problems: list[str] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)
    no_way_back: list[str] = field(default_factory=list)
    copy_seconds: int = 0
    cut_over_seconds: int = 0


def check(
    ends: Ends, names: Sequence[str], *, offline: bool, begun: bool = False
) -> tuple[Checked, Record]:
    """Look at both sides. `names` are NAME or NAME=NEW; by default, the URL's database or all.

    An import that has `begun` has what it needs for its copy.
    """
    if not begun and not ends.here.value("SELECT pg_is_in_recovery()"):
        rehearsal.clean_up(ends)
    first = ends.source.parameters.get("dbname")
    server = ends.there(first or ends.find_home([]) or "postgres")
    ends.complete_source(server)
    checked = Checked(str(ends.source), server.major, ends.here.major)
    if not OLDEST <= server.major <= ends.here.major:
        checked.problems.append(
            f"the source runs PostgreSQL {server.major}: an import takes {OLDEST} to"
            f" {ends.here.major}, which is the stack's version"
        )
        return checked, Record("", "", offline, [])
    chosen = _chosen(ends, server, names or ([first] if first else []), checked)
    home = ends.find_home([one.source for one in chosen])
    record = Record(server.value(SYSTEM), home or "", offline, chosen)
    if home is None:
        checked.problems.append(
            "the login needs a database that is not imported, such as postgres or template1:"
            " only from there can it close the others"
        )
    checked.problems += _of_servers(ends, server)
    if checked.problems:
        return checked, record
    if not (offline or begun) and (reason := _cannot_replicate(ends, server, chosen, checked)):
        record.offline = True
        checked.notes.append(f"the source cannot be followed: {reason}")
    checked.method = "dump" if record.offline else "logical"
    for one in chosen:
        with ends.source.database(one.source) as database:
            _of_database(ends, database, one, checked)
            found = fit.of_database(ends, database, one, record)
            found.problems += () if begun else fit.lock_shortages(ends, database, record)
            checked.problems += (f"{one.source}: {problem}" for problem in found.problems)
            checked.notes += (f"{one.source}: {note}" for note in found.notes)
            if not begun and database.value(_PUBLICATION):
                checked.problems.append(
                    f"{one.source}: another import reads it; if that is gone, DROP PUBLICATION"
                    f" {NAME} and its slot"
                )
    of_roles = logins.check(ends, server, chosen)
    checked.roles = of_roles.roles
    checked.problems += of_roles.problems
    checked.notes += of_roles.notes
    checked.problems += fit.of_server(ends, server, needed=True)
    checked.notes += fit.of_server(ends, server, needed=False)
    checked.notes += fit.jobs_left_behind(ends, record)
    if not begun:
        checked.problems += _of_machine(ends, server, record.home, checked)
    record.no_way_back = checked.no_way_back
    copying = sum(one.size / RATE + one.tables / 100 for one in checked.databases)
    checked.copy_seconds = round(5 + copying)
    reading = sum(one.apart / RATE + one.tables / 2000 for one in checked.databases)
    checked.cut_over_seconds = round(2 + reading)
    return checked, record


def _chosen(ends: Ends, server: Database, names: Sequence[str], checked: Checked) -> list[Moving]:
    there = {name: rights for name, *rights in server.rows(_DATABASES)}
    if not names:
        names = [one for one, (_, owned) in there.items() if owned and one != "postgres"]
        names = [one for one in names if one not in _OF_PROVIDERS]
        if left := [one for one in there if one not in names]:
            checked.notes.append(f"not imported unless named with --database: {some(left)}")
        if not names:
            checked.problems.append("the login owns no database: name one with --database")
    chosen: list[Moving] = []
    for given in dict.fromkeys(names):
        name = max((one for one in there if f"{given}=".startswith(f"{one}=")), key=len, default="")
        new = name if given == name else given[len(name) + 1 :]
        if name not in there or not new:
            raise SpecError(f"the source has no database {given}", hint=f"it has {some(there)}")
        if any(name == one.source or new == one.target for one in chosen):
            raise SpecError(f"--database {given} repeats a name", hint="name each database once")
        chosen.append(Moving(name, new, own_name(ends.session.state.stack_id, name)))
        checked.problems += (f"{name}: {one}" for one in _of_names(ends, chosen[-1], *there[name]))
    return chosen


def _of_names(ends: Ends, moving: Moving, connects: bool, owned: bool) -> Iterator[str]:  # noqa: FBT001
    new, renaming = moving.target, f"add --database {moving.source}=NEW_NAME"
    if not connects:
        yield "the login may not connect to it"
    elif not owned:
        yield "only its owner can close it at the cut-over; GRANT the login that role"
    if new in ("postgres", "template0", "template1") or len(new.encode()) > LONGEST_NAME:
        yield f"the target cannot have it as {new}; {renaming}"
    elif thing := occupant(ends, new):
        yield f"the target's database {new} is not empty ({thing}); drop it, or {renaming}"


def occupant(ends: Ends, name: str) -> str | None:
    """Something in the target's database of that name; None if that is empty or absent."""
    if not has_database(ends.here, name):
        return None
    with ends.target.database(name) as database:
        return catalog.holds(database)


def _of_servers(ends: Ends, server: Database) -> Iterator[str]:
    if server.value("SELECT pg_is_in_recovery()"):
        yield "the source is a standby: name its primary"
    if ends.here.value("SELECT pg_is_in_recovery()"):
        yield "this cluster follows another one, and takes no writes"
    if all(server.value(one) == ends.here.value(one) for one in (SYSTEM, _STARTED)):
        yield "the source is this stack itself"


def _cannot_replicate(ends: Ends, server: Database, chosen: list[Moving], checked: Checked) -> str:
    ((level, slots, senders, limit),) = server.rows(_REPLICATION)
    needed = len(chosen) + 1
    if level != "logical":
        return f"its wal_level is {level}, not logical"
    if min(slots, senders) < needed:
        return f"it needs {needed} free ones of max_replication_slots and of max_wal_senders"
    if refusal := replication.refusal(ends.source, chosen[0].source):
        return refusal
    if too_low := ends.here.column(low_limits_query(ends.here.major, len(chosen))):
        checked.problems.append(
            f"to follow {len(chosen)} databases, raise {', '.join(too_low)} or more in the"
            " stack's `parameters`"
        )
    if limit in (None, "-1"):
        checked.notes.append(
            "the source keeps WAL without limit while the import stalls: `pgstead status` tells"
            " of that, and max_slot_wal_keep_size there (since PostgreSQL 13) prevents it"
        )
    return ""


def low_limits_query(major: int, databases: int) -> str:
    """The target's settings that are too low: each subscription has a worker and an origin."""
    is_apart = major >= _LIMITS_ORIGINS_APART
    origins = "max_active_replication_origins" if is_apart else "max_replication_slots"
    return _TOO_LOW.format(origins=origins, databases=databases)


def _of_database(ends: Ends, database: Database, moving: Moving, checked: Checked) -> None:
    name, online = moving.source, checked.method == "logical"
    tables = catalog.tables(database)
    followed = to_follow(database, tables) if online else []
    published = {one.name for one in followed}
    apart = [one for one in tables if one.name not in published]
    sequences = catalog.sequences(database)
    ((large, foreign, large_size),) = database.rows(_LARGE_OBJECTS)
    ((subscriptions, slots, placed, views),) = database.rows(_LEFT_BEHIND)
    size = database.value("SELECT pg_database_size(current_database())")
    unfollowed = large_size + sum(one.size for one in apart)
    checked.databases.append(Found(name, moving.target, len(tables), size, unfollowed))

    def each(into: list[str], *findings: tuple[Sequence[str], str]) -> None:
        into.extend(f"{name}: {words}: {some(things)}" for things, words in findings if things)

    unreadable = [one.name for one in tables if not one.readable]
    unreadable += [one for one, readable, _ in sequences if not readable]
    unreadable += [counted(foreign, "large object")] if foreign else []
    hiding = [one.name for one in tables if one.hides_rows]
    each(
        checked.problems,
        (unreadable, "GRANT the login their owner's role, since it may not read"),
        (hiding, "give the login BYPASSRLS, since row security would hide rows of"),
    )
    checked.no_way_back += (f"{name}: {one}" for one in obstacles.in_source(database))
    checked.notes += (f"{name}: {one}" for one in obstacles.warnings(database))
    each(
        checked.notes,
        ([one.name for one in apart] * online, "not followed, but copied during the cut-over"),
        (fence.staying(database, name), "before the cut-over, end the sessions of"),
        (views, "materialized views are refreshed just before the cut-over"),
        (placed, "moved to the default tablespace"),
        (subscriptions, "subscriptions are not copied"),
        (slots, "slots are not copied, so their readers have to begin again"),
    )
    checked.notes += code_warnings(database, name, ends.here.major if followed else 0)
    if large:
        checked.notes.append(f"{name}: the cut-over compares {counted(large, 'large object')}")
    if followed:
        checked.changes.append(f"{name}: publication {NAME}, and slot {moving.own}")
    checked.changes += (
        f"{name}: {one}" for one in replication.identity_changes(database, followed)
    )
    checked.changes.append(f"{name}: closed to all clients from the cut-over on")


def code_warnings(database: Database, name: str, subscriber: int) -> list[str]:
    """What the stack's superuser may run of its roles' code; `subscriber` is a version, or 0."""
    code = catalog.exposed_code(database, subscriber=subscriber)
    return [f"{name}: {role_code.warning('the copy', code)}"] if code else []


def to_follow(database: Database, tables: Sequence[Table]) -> list[Table]:
    """Those that can be published."""
    del database
    return [one for one in tables if one.can_follow]


def _of_machine(ends: Ends, server: Database, home: str, checked: Checked) -> Iterator[str]:
    try:
        found = ends.call("look", home)
    except CommandFailed as error:
        yield f"the stack's machines must reach the source by its URL: {error.message}"
        return
    finally:
        ends.clean_machines()
    if found["started"] != server.value(_STARTED):
        yield f"from {ends.leader}, the URL leads to another server: use an address that all reach"
    needed = sum(one.size for one in checked.databases) * 3 // 2
    if found["free"] < needed:
        yield (
            f"{ends.leader} has {format_size(found['free'])} free, and the data with its dump needs"
            f" {format_size(needed)}"
        )
