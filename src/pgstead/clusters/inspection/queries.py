"""What statements cost, from pg_stat_statements."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from datetime import datetime
from typing import NamedTuple

from pgstead.agent.postgres.own_work import is_own_statement
from pgstead.clusters.inspection import texts
from pgstead.clusters.inspection.servers import Reader, Server, Unanswered, reason
from pgstead.clusters.postgres.content import HOME
from pgstead.errors import ClientError

NOT_LOADED = "pg_stat_statements is not loaded"
NOT_CREATED = "no database has the extension pg_stat_statements"

LONGEST = 10_000
"""Characters of a statement."""

EXTENSION = """
with functions as (
  select p.* from pg_extension as e
    join pg_depend on (refclassid, refobjid, deptype) = (e.tableoid, e.oid, 'e')
    join pg_proc as p on (p.tableoid, p.oid) = (classid, objid)
    join pg_language as l on l.oid = prolang
   where extname = 'pg_stat_statements' and lanname = 'c')
select pronamespace::regnamespace::text, proargnames, exists (
         select from functions where (pronamespace, proname, pronargs)
           = (main.pronamespace, 'pg_stat_statements_info', 0))
  from functions as main where proname = 'pg_stat_statements' and proargtypes = '16'
"""
"""Only the extension's own functions count: the schema's owner can add any that a version lacks."""

TIMES = ("total_time", "total_exec_time", "total_plan_time")
IO_TIMES = tuple(
    f"{kind}blk_{way}_time"
    for kind in ("", "shared_", "local_", "temp_")
    for way in ("read", "write")
)
"""Each version of the extension has some of these columns."""


@dataclass(frozen=True, slots=True)
class Statement:
    """One statement of one role on one server, with `$1` for its constants.

    `share` is its part of the time of all statements, from 0 to 1. `read` are the bytes that were
    not in shared buffers, `temporary` those written to temporary files. A `nested` one runs within
    a function, whose time includes it.
    """

    machine: str
    role: str
    database: str
    query_id: str
    statement: str
    calls: int
    seconds: float
    mean_seconds: float
    share: float
    rows: int
    read: int
    temporary: int
    wal: int
    io_seconds: float
    nested: bool = False


@dataclass(frozen=True, slots=True)
class Queries:
    """The costliest statements of `count`, during so many `seconds` or else in total.

    `since` is when each server began to count, if it knows.
    """

    statements: tuple[Statement, ...]
    count: int
    seconds: float | None = None
    since: Mapping[str, datetime | None] = field(default_factory=dict)
    notes: tuple[str, ...] = ()
    unanswered: tuple[Unanswered, ...] = ()

    @property
    def period(self) -> str:
        """Which time the figures cover."""
        if self.seconds:
            return f"during {self.seconds:g} s"
        first = min(filter(None, self.since.values()), default=None)
        return f"since {first.astimezone():%Y-%m-%d %H:%M}" if first else "in total"


class Costs(NamedTuple):
    calls: int
    milliseconds: float
    rows: int
    read: int
    temporary: int
    wal: int
    io_milliseconds: float


ORDERS: Mapping[str, Callable[[Costs], float]] = {
    "time": lambda one: one.milliseconds,
    "mean": lambda one: one.milliseconds / one.calls,
    "calls": lambda one: one.calls,
    "read": lambda one: one.read,
    "temporary": lambda one: one.temporary,
    "wal": lambda one: one.wal,
}


class Key(NamedTuple):
    role: bytes | None
    database: bytes | None
    query_id: int
    nested: bool


@dataclass(frozen=True, slots=True)
class Counters:
    """What one server has counted. `lacks` says why it has nothing; `note`, why it has no texts."""

    costs: Mapping[Key, Costs] = field(default_factory=dict)
    statements: Mapping[Key, bytes | None] = field(default_factory=dict)
    superuser: str = ""
    encoding: bytes | None = None
    since: datetime | None = None
    lacks: str = ""
    note: str = ""

    def own(self, key: Key) -> bool:
        """Whether Patroni, pgstead or the pooler has probably sent it."""
        statement = texts.decoded(self.statements.get(key))
        return is_own_statement(texts.decoded(key.role), statement, self.superuser)


def read(server: Server) -> Counters:
    """The counters of all databases, through the first one that has the extension."""
    with server.reading() as reader:
        if not reader.rows("select 1 from pg_settings where name = 'pg_stat_statements.max'"):
            return Counters(lacks=NOT_LOADED)
        found = _counters(server, reader)
        if found and not found.note:
            return found
        others = [one for one in reader.databases() if one.name != HOME and not one.closed]
    failure = None
    for database in others:
        try:
            with server.reading(database.name) as reader:
                there = _counters(server, reader)
        except ClientError as error:
            failure = error
            continue
        if there and not there.note:
            return there
        found = found or there
    if failure and not found:
        raise failure
    return found or Counters(lacks=NOT_CREATED)


def _counters(server: Server, reader: Reader) -> Counters | None:
    if not (extension := reader.rows(EXTENSION)):
        return None
    schema, columns, has_info = extension[0]

    def total(*names: str) -> str:
        return " + ".join([name for name in names if name.encode() in columns] or ["0"])

    nested = "not toplevel" if b"toplevel" in columns else "false"
    block = "current_setting('block_size')::bigint"
    select = (
        f"select rolname, datname, queryid, {nested},"
        f" left(query, {LONGEST}), calls, {total(*TIMES)}, rows, shared_blks_read * {block},"
        f" temp_blks_written * {block}, ({total('wal_bytes')})::bigint, {total(*IO_TIMES)}"
    ).encode()
    source = (
        b" from %s.pg_stat_statements(%s) join pg_database as d on d.oid = dbid"
        b" left join pg_roles as r on r.oid = userid where calls > 0"
    )
    note = ""
    try:
        rows = reader.rows(select + source % (schema, b"true"))
    except ClientError as error:  # one text that this database's encoding lacks spoils them all
        rows = reader.rows(select + source % (schema, b"false"))
        note = (
            f"the statements' texts cannot be read ({reason(error)}); create the extension"
            " pg_stat_statements in a database with the encoding SQL_ASCII, too"
        )
    info = b"select stats_reset from %s.pg_stat_statements_info()" % schema
    return Counters(
        {Key(*row[:4]): Costs(*row[5:]) for row in rows},
        {Key(*row[:4]): row[4] for row in rows},
        server.target.access.superuser.name,
        reader.encoding(),
        reader.rows(info)[0][0] if has_info else None,
        note=note,
    )


def between(before: Counters, after: Counters) -> Counters:
    """What was added. A counter that has gone back was reset or evicted, and began at zero."""
    if before.since != after.since:
        note = "its counters were reset meanwhile, so only the time since then counts"
        return replace(after, note="; ".join(filter(None, (note, after.note))))
    added = {}
    for key, now in after.costs.items():
        old = before.costs.get(key)
        if old is None or now.calls < old.calls or now.milliseconds < old.milliseconds:
            added[key] = now
        elif now.calls > old.calls:
            added[key] = Costs._make(max(0, a - b) for a, b in zip(now, old, strict=True))
    return replace(after, costs=added)


def ranked(
    servers: Mapping[str, Counters],
    *,
    order: str,
    limit: int,
    database: str | None,
    everything: bool,
) -> Queries:
    """The first statements of all servers together."""
    found = [
        (machine, key, costs)
        for machine, counters in servers.items()
        for key, costs in counters.costs.items()
        if (database is None or database == texts.name(key.database))
        and (everything or not counters.own(key))
    ]
    found.sort(key=lambda one: ORDERS[order](one[2]), reverse=True)
    whole = sum(costs.milliseconds for _, key, costs in found if not key.nested)
    statements = (
        Statement(
            machine,
            texts.name(key.role),
            texts.name(key.database),
            str(key.query_id),  # JavaScript's numbers have fewer than 64 bits
            texts.statement(servers[machine].statements.get(key), servers[machine].encoding),
            costs.calls,
            costs.milliseconds / 1000,
            costs.milliseconds / 1000 / costs.calls,
            min(1.0, costs.milliseconds / whole) if whole else 0.0,
            costs.rows,
            costs.read,
            costs.temporary,
            costs.wal,
            costs.io_milliseconds / 1000,
            key.nested,
        )
        for machine, key, costs in found[:limit]
    )
    notes = ((machine, one.lacks or one.note) for machine, one in servers.items())
    return Queries(
        tuple(statements),
        len(found),
        since={machine: one.since for machine, one in servers.items() if not one.lacks},
        notes=tuple(f"{machine}: {note}" for machine, note in notes if note),
    )
