"""Rebuild the indexes that were sorted by another version of a collation than the leader's.

`agent/postgres/collations.py` has the queries, and says how versions are recorded.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, NamedTuple

from pgstead.agent.health.checks import harmless, shown_name
from pgstead.agent.postgres.collations import (
    COLLATED_DATABASES,
    COLLATIONS_TAG,
    SAME,
    differences_query,
    mark_statement,
    refresh_statement,
)
from pgstead.agent.postgres.role_code import SHADOWS
from pgstead.clients.postgres import PostgresClient
from pgstead.clusters.groups import Previous
from pgstead.clusters.patroni import view as patroni_view
from pgstead.clusters.postgres.provider import CHANGE_SECONDS, Target, connected, wait_primary
from pgstead.errors import ClientError, NotReady, Refused
from pgstead.waiting import wait

_CLOSING_SECONDS = 20.0
"""For the agents to take reads away from the standbys that have the former rules."""

_LOCK_SECONDS = 5


class Index(NamedTuple):
    """PostgreSQL cannot concurrently rebuild one that `excludes`."""

    schema: str
    name: str
    excludes: bool

    def __str__(self) -> str:
        """As it is written in SQL."""
        return f"{shown_name(self.schema)}.{shown_name(self.name)}"


@dataclass(frozen=True, slots=True)
class Outdated:
    """A database on a primary, and its `collations` that differ, as the query gives them."""

    target: Target
    machine: str
    database: str
    collations: tuple[Mapping[str, Any], ...]

    @property
    def indexes(self) -> list[Index]:
        """Those that are to be rebuilt."""
        return sorted({Index(**index) for one in self.collations for index in one["indexes"]})


_UNTRUSTED = f"""
with {SHADOWS}
select schema::regnamespace::text, '"' || nspname || '"'
  from shadows join pg_namespace on oid = schema
 where not pg_has_role(owner, (select relowner from pg_class join pg_namespace as n
   on n.oid = relnamespace where n.nspname = %s and relname = %s), 'USAGE')
"""  # noqa: S608 - constants only
"""Schemas through which another role would get the rights of an index's owner, in two spellings."""

_LEFTOVERS = r"""
select format('drop index concurrently if exists %%s', indexrelid::regclass)
  from pg_index join pg_class on oid = indexrelid
 where not indisvalid and relname ~ '_cc(new|old)\d*$' and indrelid = (
   select indrelid from pg_index
    where indexrelid = to_regclass(format('%%I.%%I', %s::text, %s::text)))
"""
"""What a concurrent rebuild that failed has left on an index's table. Writes still maintain it."""


def _row(server: PostgresClient, query: str) -> dict[str, Any]:
    """Names may be in any encoding, so the document comes as bytes."""
    document = f"set jit = off; select textsend(to_json(answer)::text) from ({query}) answer"  # noqa: S608
    return dict(json.loads(bytes(server.last_value(document)).decode(errors="replace")))


def _differing(server: PostgresClient, machine: str) -> tuple[Mapping[str, Any], ...]:
    """Raises `Refused` if the server could not record the version that it would sort by."""
    found = tuple(_row(server, differences_query(server.version // 10_000))["differing"])
    if stale := next((one for one in found if one["installed"] != one["actual"]), None):
        raise Refused(
            f"{machine} was started with libc {stale['actual']}, and has {stale['installed']} now",
            hint="restart its PostgreSQL or switch over, then run the command again",
        )
    return found


def outdated(target: Target, previous: Previous) -> Iterator[Outdated]:
    """Each database, also if none of its collations differs."""
    primary = wait_primary(target)
    with connected(target, primary, previous, CHANGE_SECONDS) as server:
        names = sorted(one["name"] for one in _row(server, COLLATED_DATABASES)["databases"])
    for name in names:
        with connected(target, primary, previous, CHANGE_SECONDS, database=name) as server:
            yield Outdated(target, primary, name, _differing(server, primary))


def rebuild(found: Outdated, previous: Previous, say: Callable[[str], None]) -> list[str]:
    """Rebuild a database's indexes, and record their new versions. Gives those that failed.

    A single session does all of it, so that a failover cannot mix two orders. Raises `ClientError`
    if that session is lost.
    """
    target, where = found.target, f"database {shown_name(found.database)}"
    with connected(
        target, found.machine, previous, CHANGE_SECONDS, database=found.database
    ) as server:
        major, failed = server.version // 10_000, {}
        now = Outdated(target, found.machine, found.database, _differing(server, found.machine))
        if now.indexes:
            server.run(mark_statement(major))
            _await_closed(target)
        server.unhurried()
        for index in now.indexes:
            blocks = ", which blocks its table meanwhile" if index.excludes else ""
            say(f"{where}: index {index}{blocks}")
            if why := _rebuild_index(server, target, index):
                failed[index] = f"{where}: index {index}: {harmless(why)}"
        kept = [
            one["place"]
            for one in now.collations
            if any(Index(**index) in failed for index in one["indexes"])
        ]
        server.run(refresh_statement(major, kept))
    for rule in dict.fromkeys(rule for one in now.collations for rule in one["rules"]):
        say(f"{where}: check that the rows still fit {harmless(rule)}; no rebuild does that")
    return list(failed.values())


def _await_closed(target: Target) -> None:
    """A standby without a working agent must not keep the indexes wrong."""

    def are_closed() -> bool:
        asked = patroni_view.ask(target.scope) if target.scope else None
        standbys = (one for one in asked[0].members if not one.is_leader) if asked else ()
        return not any(one.serves and one.tags.get(COLLATIONS_TAG) == SAME for one in standbys)

    with suppress(NotReady):
        what = "reads to leave the standbys that sort by the former rules"
        wait(are_closed, deadline=_CLOSING_SECONDS, what=what, interval=(0.25, 1.0))


def _rebuild_index(server: PostgresClient, target: Target, index: Index) -> str:
    """Why it failed; empty if it did not."""

    def drop_leftovers() -> None:
        for (statement,) in server.rows(_LEFTOVERS, index.schema, index.name):
            server.run(statement)

    drop_leftovers()
    # The functions of an index may need the search path; they run as the table's owner.
    untrusted = {name for row in server.rows(_UNTRUSTED, index.schema, index.name) for name in row}
    path = [name for name in target.search_path.split(",") if name.strip() not in untrusted]
    # All queries on the table queue up behind a rebuild that waits for its lock.
    server.run(f"set lock_timeout = {_LOCK_SECONDS * 1000 if index.excludes else 0}")
    try:
        with server.searching(",".join(path)):
            server.reindex(index.schema, index.name, concurrently=not index.excludes)
    except ClientError as error:
        drop_leftovers()
        return error.message.partition(": ")[2]
    return ""
