"""What PostgreSQL reads to check a foreign key or a partition, and whose code that runs.

Both lock live tables until the commit, and read all rows meanwhile. So a large table is read before
that instead, and its keys are validated after the commit.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass, replace

from pgstead.agent.common.units import format_size, some
from pgstead.agent.postgres.role_code import CALLS
from pgstead.clusters.imports import owners, reactions
from pgstead.clusters.imports.sides import Database, literal
from pgstead.clusters.undo.definitions import Definition, Phase
from pgstead.clusters.undo.dependencies import PG_CLASS, Choice
from pgstead.clusters.undo.foreign_keys import ForeignKey

SMALL = 32 << 20
"""The bytes of a table that PostgreSQL checks in a fraction of a second."""

WITH_INDEX = ("INDEX", "CONSTRAINT")

_WITH_PARTITIONS = """
SELECT oid::regclass::text FROM pg_class WHERE relkind IN ('r', 'p') AND oid IN (
  SELECT unnest(id || ARRAY(SELECT relid FROM pg_partition_tree(id)))
  FROM unnest({tables}::text[]) AS name, to_regclass(name) AS id)"""

_PLANNED_CODE = f"""SET jit = off; WITH {CALLS}
SELECT name FROM calls JOIN pg_class c ON c.oid = relation
WHERE kind IN ('index', 'statistics', 'partition') AND c.oid::regclass::text = ANY ({{tables}})
  AND NOT pg_has_role(relowner, {{role}}, 'USAGE') AND NOT pg_has_role(role, {{role}}, 'USAGE')
ORDER BY 1"""

_LEAVES = """
SELECT oid::regclass::text, pg_relation_size(oid) FROM pg_class
WHERE oid = ANY ({tables}::regclass[]) AND relkind = 'r' ORDER BY 1"""

_DEFAULT_PARTITION = """
SELECT partdefid::regclass::text FROM pg_partitioned_table
WHERE partrelid = {parent}::regclass AND partdefid <> 0"""

_ANCESTORS = """
SELECT relid::text, relid::oid, partstrat = 'h'
FROM pg_partition_ancestors({table}) LEFT JOIN pg_partitioned_table ON partrelid = relid"""

_INDEXES = "SELECT indexrelid::regclass::text FROM pg_index WHERE indrelid = {table}::regclass"


@dataclass(frozen=True, slots=True)
class LateKey:
    """A `key` that a `table` or partition gets as NOT VALID, with that `definition`."""

    definition: Definition
    key: ForeignKey
    table: str

    def __str__(self) -> str:
        return f"foreign key {self.key.name} of {self.table}"

    @property
    def addition(self) -> str:
        added = f"{self.key.name} {self.key.clause} NOT VALID"
        return f"ALTER TABLE ONLY {self.table} ADD CONSTRAINT {added}"

    def marking(self, *, valid: bool) -> str:
        own = f"({literal(self.table)}::regclass, {literal(self.key.name)})"
        chosen = f"(conrelid, quote_ident(conname)) = {own}"
        return f"UPDATE pg_constraint SET convalidated = {valid} WHERE {chosen}"


def without_unsafe_validation(
    old: Database, live: Database, definition: Definition, notes: list[str]
) -> Definition:
    """A foreign key is NOT VALID if checking it would give another role its owner's rights."""
    key, owner = definition.key, definition.entry.owner
    if key is None:
        return definition
    for database in (old, live):
        if code := foreign_code(database, with_partitions(database, [key.referenced]), owner):
            notes.append(
                f"{definition.subject} comes back as NOT VALID, since validating it would run"
                f" {some(code)} with the rights of {owner}. If you trust that code, run"
                f" `{validation(key, key.table)}`"
            )
            entry = replace(definition.entry, statements=not_valid(definition))
            return replace(definition, entry=entry, key=None)
    return definition


def with_bound(old: Database, choice: Choice, definition: Definition) -> Definition:
    """Printing a bound computes the partition keys. That of a hash has its parent's OID."""
    if not definition.joins_live_parent:
        return definition
    table = definition.table
    above = old.rows(_ANCESTORS.format(table=literal(table)))
    is_stale = any(hashes and (PG_CLASS, oid) not in choice.live for _, oid, hashes in above)
    if is_stale or foreign_code(old, [name for name, _, _ in above], definition.entry.owner):
        return definition
    asked = f"SELECT pg_get_partition_constraintdef({literal(table)}::regclass)"
    with old.transaction(), reactions.unseen(old):
        return replace(definition, bound=owners.rows(old, table, asked)[0][0])


def with_partitions(database: Database, tables: Collection[str]) -> list[str]:
    return database.column(_WITH_PARTITIONS.format(tables=literal(list(tables))))


def foreign_code(database: Database, tables: list[str], owner: str) -> list[str]:
    """What planning a query of these tables runs, of roles that lack the owner's rights."""
    others = database.value(
        f"SELECT count(*) FROM pg_class WHERE oid = ANY ({literal(tables)}::regclass[])"
        f" AND NOT pg_has_role(relowner, {literal(owner)}, 'USAGE')"
    )
    asked = _PLANNED_CODE.format(tables=literal(tables), role=literal(owner))
    return database.column(asked) if others else []


def not_valid(definition: Definition) -> str:
    return definition.entry.statements.rstrip(";\n") + " NOT VALID"


def validation(key: ForeignKey, table: str) -> str:
    return f"ALTER TABLE {table} VALIDATE CONSTRAINT {key.name}"


def sizes(database: Database, tables: Collection[str]) -> dict[str, int]:
    """The bytes of each that has rows of its own."""
    return dict(database.rows(_LEAVES.format(tables=literal(list(tables)))))


def long_locks(
    old: Database, live: Database, choice: Choice, definitions: Sequence[Definition]
) -> Iterator[str]:
    """Notes on the large tables that PostgreSQL can read only while it keeps live ones locked."""
    graph = choice.graph
    for one in (one for one in definitions if one.phase is Phase.ON_LIVE_TABLES):
        readings = []
        if one.parent:
            if default := live.value(_DEFAULT_PARTITION.format(parent=literal(one.parent))):
                readings.append((live, default, "checks that none of its rows belongs there"))
            if not one.bound:
                readings.append((old, one.table, "checks its bounds"))
            indexes = _INDEXES.format(table=literal(one.parent))
            if new := sorted(set(live.column(indexes)) - set(old.column(indexes))):
                readings.append((old, one.table, f"builds its part of {some(new)}"))
        elif one.entry.kind in WITH_INDEX:
            holders = filter(graph.is_table, graph.holders[graph.whole(one.entry.address)])
            readings += ((live, graph.objects[table].name, "builds it") for table in holders)
        for database, table, work in readings:
            size = sum(sizes(database, with_partitions(database, [table])).values())
            if size > SMALL:
                yield (
                    f"for {one.subject}, applications must wait for {one.parent or table} while"
                    f" PostgreSQL reads {table} ({format_size(size)}) and {work}"
                )
