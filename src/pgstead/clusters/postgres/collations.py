"""Indexes that were sorted by another version of a language's rules than the one in use.

After an upgrade of the system or of ICU, texts may sort differently. An index keeps its old order,
in which PostgreSQL then misses rows. PostgreSQL 15 and newer remember each database's version.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass

from pgstead.agent.common.units import some
from pgstead.agent.postgres.role_code import SHADOWS
from pgstead.clients.postgres import PostgresClient
from pgstead.clusters.etcd.view import Previous
from pgstead.clusters.postgres.provider import Target, changing, connected, find_primary

FIRST = 150_000
"""The first version that knows which version of the rules a database was made with."""


@dataclass(frozen=True, slots=True)
class Outdated:
    """A database, and its indexes that are to be rebuilt: the schema and the name of each."""

    database: str
    indexes: tuple[tuple[str, str], ...]

    def __str__(self) -> str:
        """A sentence for `status`."""
        what = f": {some(map('.'.join, self.indexes), 3)}" if self.indexes else ""
        return (
            f"database {self.database} sorts by other rules since a system upgrade, so its indexes"
            f" on text may miss rows{what}; `pgstead reindex` rebuilds them"
        )


_DATABASES = """
select datname from pg_catalog.pg_database
 where datallowconn and not datistemplate
   and datcollversion is distinct from pg_catalog.pg_database_collation_actual_version(oid)
   and datcollversion is not null
"""

_INDEXES = """
select distinct nspname, relname
  from pg_catalog.pg_index
  join pg_catalog.pg_class on pg_class.oid = indexrelid
  join pg_catalog.pg_namespace on pg_namespace.oid = relnamespace
  cross join lateral pg_catalog.unnest(indcollation::pg_catalog.oid[]) as one(used)
  join pg_catalog.pg_collation on pg_collation.oid = used
 where collprovider in ('c', 'd', 'i') and collname not in ('C', 'POSIX', 'ucs_basic')
   and indexrelid >= 16384 -- PostgreSQL's own sort as C does
 order by 1, 2
"""

_UNTRUSTED = f"""
with {SHADOWS}
select schema::regnamespace::text, '"' || nspname || '"'
  from shadows join pg_namespace on oid = schema
 where not pg_has_role(owner, (select relowner from pg_class join pg_namespace as n
   on n.oid = relnamespace where n.nspname = %s and relname = %s), 'USAGE')
"""  # noqa: S608 - constants only
"""Schemas through which another role would get the rights of an index's owner, in two spellings."""


def outdated(target: Target, previous: Previous) -> Iterator[Outdated]:
    """The databases whose rules changed, with the indexes that depend on them."""
    primary = find_primary(target)
    if primary is None:
        return
    with connected(target, primary, previous) as server:
        yield from outdated_on(target, primary, server, previous)


def outdated_on(
    target: Target, primary: str, server: PostgresClient, previous: Previous
) -> Iterator[Outdated]:
    """The databases whose collation changed, read over an open connection to the primary."""
    for (name,) in server.rows(_DATABASES) if server.version >= FIRST else ():
        with connected(target, primary, previous, database=name) as database:
            yield Outdated(name, tuple(map(tuple, database.rows(_INDEXES))))


def rebuild(target: Target, previous: Previous, database: str, index: tuple[str, str]) -> None:
    """Rebuild one index while it can be used. Raises `ClientError`."""
    with changing(target, previous, database) as server:
        # The functions of an index may need the search path; they run as the table's owner.
        untrusted = {name for row in server.rows(_UNTRUSTED, *index) for name in row}
        path = [name for name in target.search_path.split(",") if name.strip() not in untrusted]
        with server.searching(",".join(path)):
            server.unhurried()
            server.reindex(*index)


def accept(target: Target, previous: Previous, database: str) -> None:
    """Have PostgreSQL remember the version in use, once all indexes follow it."""
    with changing(target, previous, database) as server:
        server.refresh_collation(database)
