"""What takes the space, what vacuum has yet to do, and which indexes nobody uses."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta

from pgstead import deadline
from pgstead.clusters.inspection import texts
from pgstead.clusters.inspection.servers import Database, Reader, Server, Unanswered, reason
from pgstead.errors import ClientError

ORDERS = ("size", "dead")

SHORT = timedelta(days=31)
"""An index that was not used for less than this may still serve a monthly report."""

LARGE_CATALOG = 16 * 1024**2
"""Bytes from which one of PostgreSQL's own tables is listed, such as pg_largeobject."""

SERVER = """
select pg_is_in_recovery(), now(), (select coalesce(sum(size), 0)::bigint from pg_ls_waldir())
"""

SINCE = """
select greatest(pg_stat_get_db_stat_reset_time(oid), (select stats_reset from pg_stat_archiver))
  from pg_database where datname = current_database()
"""
"""Since PostgreSQL 15, a crash or a new copy leaves its time only with the server's counters."""

USED = """
select distinct coalesce(pg_partition_root(indexrelid)::oid, indexrelid) from pg_index
 where not indisunique and indexrelid >= 16384 and pg_stat_get_numscans(indexrelid) > 0
"""

HASHING = """
set enable_nestloop = off; set enable_mergejoin = off; set enable_sort = off; set work_mem = '32MB'
"""
"""Nobody may have analyzed the catalog since it got its thousands of tables."""

SIZES = """
with folders as materialized (
  select reltablespace, regexp_replace(pg_relation_filepath(min(oid)), '/[^/]*$', '') as folder
    from pg_class where relfilenode <> 0 and not relisshared and relpersistence <> 't' group by 1
), files as materialized (
  select reltablespace, split_part(split_part(name, '.', 1), '_', 1) collate "C" as node,
         sum((pg_stat_file(folder || '/' || name, true)).size) as size
    from folders, pg_ls_dir(folder, true, false) as name group by 1, 2
), relations as materialized (
  select oid, relname, relnamespace, relkind, reltoastrelid, reltuples,
         coalesce(size, 0) as size,
         case when relispartition then pg_partition_root(oid)::oid else oid end as root
    from pg_class as c left join files on files.reltablespace = c.reltablespace
     and node = coalesce(nullif(relfilenode, 0), pg_relation_filenode(oid))::text
   where relkind in ('r', 'm', 'p', 't', 'i', 'I') and relpersistence <> 't' and not relisshared
), indexes as materialized (
  select indrelid, sum(size) as size from pg_index join relations on oid = indexrelid group by 1
), each as (
  select t.oid, t.root, t.relkind, t.reltuples, t.size, coalesce(i.size, 0) as indexes,
         coalesce(toast.size, 0) + coalesce(ti.size, 0) as toast,
         pg_stat_get_live_tuples(t.oid) as live, pg_stat_get_dead_tuples(t.oid) as dead,
         greatest(pg_stat_get_last_vacuum_time(t.oid),
                  pg_stat_get_last_autovacuum_time(t.oid)) as vacuumed,
         greatest(pg_stat_get_last_analyze_time(t.oid),
                  pg_stat_get_last_autoanalyze_time(t.oid)) as analyzed
    from relations as t
    left join indexes as i on i.indrelid = t.oid
    left join relations as toast on toast.oid = t.reltoastrelid
    left join indexes as ti on ti.indrelid = t.reltoastrelid
   where t.relkind in ('r', 'm', 'p')
), tables as materialized (
  select root, sum(size + indexes + toast) as size, sum(indexes) as indexes, sum(toast) as toast,
         sum(case when relkind = 'p' then 0 when coalesce(vacuumed, analyzed) is null
                  then greatest(live, reltuples::bigint) else live end) as live,
         sum(dead) as dead, count(*) filter (where oid <> root and relkind <> 'p') as partitions,
         max(vacuumed) as vacuumed, max(analyzed) as analyzed
    from each group by root having root >= 16384 or sum(size + indexes + toast) >= %(large)s
)
select 'database', null, null, null, (select sum(size) from files)::bigint, null, null,
       (select count(*) from tables), null, null, null::timestamptz, null::timestamptz
union all
select 'table', root, root::regclass::text, null, size::bigint, indexes::bigint, toast::bigint,
       live::bigint, dead::bigint, partitions, vacuumed, analyzed
  from (select * from tables order by %(order)s desc, size desc, root limit %(limit)s) as first
union all
select 'index', i.oid, i.relnamespace::regnamespace || '.' || quote_ident(i.relname),
       t.relnamespace::regnamespace || '.' || quote_ident(t.relname), unused.size::bigint,
       null, null, null, null, null, null, null
  from (select root, sum(size) as size, min(indrelid) filter (where oid = root) as indrelid
          from relations join pg_index on indexrelid = oid
         where root >= 16384 and not indisunique and not indisexclusion group by root
        having bool_and(indisvalid and pg_stat_get_numscans(oid) = 0)) as unused
  join relations as i on i.oid = unused.root join relations as t on t.oid = indrelid
"""
"""Sizes are those of the files: `pg_relation_size` waits for a lock on each relation, and is slow.

After a failover, the counters of rows begin at zero, and `reltuples` is the better guess.
"""


@dataclass(frozen=True, slots=True)
class Table:
    """A table or materialized view with all its `partitions`.

    `size` includes `indexes` and `toast`, all in bytes. The numbers of rows are estimates.
    """

    machine: str
    database: str
    name: str
    size: int
    indexes: int
    toast: int
    rows: int
    dead_rows: int
    partitions: int = 0
    vacuumed: datetime | None = None
    analyzed: datetime | None = None

    @property
    def dead_share(self) -> float:
        return self.dead_rows / (self.rows + self.dead_rows or 1)


@dataclass(frozen=True, slots=True)
class UnusedIndex:
    """An index that enforces nothing, and that no member has read `since` then."""

    machine: str
    database: str
    name: str
    table: str
    size: int
    since: datetime | None = None


@dataclass(frozen=True, slots=True)
class DatabaseSize:
    """`tables` is how many it has; None if it could not be read, and `closed` says why."""

    machine: str
    name: str
    size: int | None
    tables: int | None = None
    closed: str = ""


@dataclass(frozen=True, slots=True)
class Tables:
    """The first tables and unused indexes, as each leader has them; `wal` is bytes by machine."""

    at: datetime
    databases: tuple[DatabaseSize, ...] = ()
    tables: tuple[Table, ...] = ()
    unused_indexes: tuple[UnusedIndex, ...] = ()
    unused_count: int = 0
    unused_size: int = 0
    wal: Mapping[str, int] = field(default_factory=dict)
    notes: tuple[str, ...] = ()
    unanswered: tuple[Unanswered, ...] = ()

    @property
    def count(self) -> int:
        """How many tables there are."""
        return sum(one.tables or 0 for one in self.databases)

    def place(self, machine: str, database: str) -> str:
        """A database's name; with its leader's, in a stack with several."""
        several = any(one.machine != machine for one in self.databases)
        return f"{database} on {machine}" if several else database

    def ago(self, moment: datetime | None) -> str:
        """How long before this look that was; `-` for what is not known."""
        if moment is None:
            return "-"
        return f"{texts.duration(max(1.0, (self.at - moment).total_seconds()))} ago"


@dataclass(frozen=True, slots=True)
class Contents:
    """One database on one server. A standby only says which indexes it has `used`, by oid."""

    size: DatabaseSize
    since: datetime | None = None
    tables: Sequence[Table] = ()
    unused: Mapping[int, tuple[str, str, int]] = field(default_factory=dict)
    used: frozenset[int] = frozenset()


@dataclass(frozen=True, slots=True)
class Stored:
    """What one server holds, by the databases' oids."""

    standby: bool
    at: datetime
    wal: int
    databases: Mapping[int, Contents]


def read(
    server: Server,
    *,
    order: str,
    limit: int,
    database: str | None,
    follows: bool = False,
    seconds_each: float = 0.0,
) -> Stored:
    """Go through its databases, one at a time; as a leader does, where the cluster `follows`.

    Each database has `seconds_each`, even beyond the caller's deadline: many are no sign of a hang.
    """
    found = {}
    with server.reading() as reader:
        standby, now, wal = reader.rows(SERVER)[0]
        databases = [one for one in reader.databases() if database in (None, one.shown)]
        for one in databases:
            if one.closed:
                size = reader.rows("select pg_database_size(%s::oid)", one.oid)[0][0]
                closed = DatabaseSize(server.machine, one.shown, size, closed=one.closed)
                found[one.oid] = Contents(closed)
    for one in databases:
        if one.closed:
            continue
        deadline.renew(seconds_each)
        size = DatabaseSize(server.machine, one.shown, None)
        try:
            with server.reading(one.name) as reader:
                since = reader.rows(SINCE)[0][0]
                if standby and not follows:
                    used = frozenset(oid for (oid,) in reader.rows(USED))
                    found[one.oid] = Contents(size, since, used=used)
                else:
                    found[one.oid] = _contents(server.machine, one, reader, since, order, limit)
        except ClientError as error:
            failed = DatabaseSize(server.machine, one.shown, None, closed=reason(error))
            found[one.oid] = Contents(failed)
    return Stored(standby, now, wal, found)


def _contents(  # noqa: PLR0917
    machine: str, database: Database, reader: Reader, since: datetime | None, order: str, limit: int
) -> Contents:
    encoding, shown = reader.encoding(), database.shown
    reader.rows(HASHING)
    rows = reader.rows(SIZES % {"large": LARGE_CATALOG, "order": order, "limit": int(limit)})
    size, tables, unused = DatabaseSize(machine, shown, None), [], {}
    for kind, oid, name, table, *figures in rows:
        if kind == b"database":
            size = DatabaseSize(machine, shown, figures[0], figures[3])
        elif kind == b"table":
            tables.append(Table(machine, shown, texts.name(name, encoding), *figures))
        else:
            unused[oid] = texts.name(name, encoding), texts.name(table, encoding), figures[0]
    return Contents(size, since, tables, unused)


def combined(
    clusters: Sequence[Sequence[str]],
    stored: Mapping[str, Stored],
    *,
    order: str,
    limit: int,
    follows: bool = False,
) -> Tables:
    """One result; `clusters` are the machines that have the same data, answering or not.

    In a stack that `follows` another site, any member tells the sizes.
    """
    databases: list[DatabaseSize] = []
    tables: list[Table] = []
    unused: list[UnusedIndex] = []
    notes = ["only the site that leads knows dead rows and unused indexes"] if follows else []
    for machines in clusters:
        able = (one for one in machines if one in stored and (follows or not stored[one].standby))
        leader = next(able, None)
        if leader is None:
            notes.append(f"none of {', '.join(machines)} answers as the leader")
            continue
        doubts = []
        for oid, contents in stored[leader].databases.items():
            databases.append(contents.size)
            tables += contents.tables
            if follows:
                continue
            copies = {
                one: stored[one].databases.get(oid) if one in stored else None for one in machines
            }
            silent = [one for one, copy in copies.items() if copy is None or copy.size.closed]
            if not silent:
                unused += _unused(contents, [copy for copy in copies.values() if copy])
            elif contents.unused:
                doubts += silent
        if doubts:
            names = ", ".join(dict.fromkeys(doubts))
            notes.append(f"indexes are not called unused without an answer from {names}")
    now = max(one.at for one in stored.values())
    tables.sort(key=lambda one: (-one.dead_rows if order == "dead" else 0, -one.size))
    unused.sort(key=lambda one: (-one.size, one.database, one.name))
    return Tables(
        now,
        tuple(sorted(databases, key=lambda one: -(one.size or 0))),
        tuple(tables[:limit]),
        tuple(unused[:limit]),
        len(unused),
        sum(one.size for one in unused),
        {machine: one.wal for machine, one in stored.items()},
        tuple(notes),
    )


def _unused(leader: Contents, copies: Sequence[Contents]) -> Iterator[UnusedIndex]:
    since = max((one.since for one in copies if one.since), default=None)
    for oid, (name, table, size) in leader.unused.items():
        if not any(oid in one.used for one in copies):
            yield UnusedIndex(leader.size.machine, leader.size.name, name, table, size, since)


def caution(seen: Tables) -> str:
    """A warning if indexes were not watched for long enough to drop them."""
    ages = [seen.at - one.since for one in seen.unused_indexes if one.since]
    if not ages or min(ages) >= SHORT:
        return ""
    counted = texts.duration(max(1.0, min(ages).total_seconds()))
    return f"Index use was only counted for {counted}. A rare job may still need them."
