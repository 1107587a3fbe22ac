"""Which rows one transaction has changed, read from a copy in which it is only prepared.

The rows that it may have touched are read before and after COMMIT PREPARED. A row version that only
one reading has is its work. PostgreSQL's own link from a row to its next version pairs them, so
neither a key is needed, nor one that stays the same.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from pgstead.agent.backups.held_commit import HELD
from pgstead.clusters.imports import reactions
from pgstead.clusters.imports.rows import row_text
from pgstead.clusters.imports.sides import Database, literal
from pgstead.clusters.undo.shapes import Shape, Unique, run_on

SCRATCH = "pg_undo"
"""The copy's schema for working tables. No role can have one of this name; no dump lists it."""

CHANGE = "old bytea, new bytea, writer text, is_strict bool, link text"
"""A row before and after the transaction, as text; one of them may be null.

`writer` is the new version's xmin. A row `is_strict` if it has taken another row's key. Two changes
with the same `link` may be one row that has moved to another partition. Both texts are
equal only in a table without a key, for a row that could be taken for a changed one.
"""

_IS_HELD = """CASE WHEN age(xmax) BETWEEN 0 AND age({xid}) THEN
  pg_xact_status((pg_current_xact_id()::text::int8 - age(xmax))::text::xid8) = 'in progress' END"""

_DROPPED = """
SELECT oid::int8 FROM pg_class WHERE relkind IN ('r', 'p') AND relpersistence <> 't' AND (
  oid IN (SELECT partrelid FROM pg_partitioned_table WHERE {is_held})
  OR relfilenode = ANY ({removed}::oid[])
    AND oid IN (SELECT typrelid FROM pg_type WHERE {is_held}))"""

_WITH_COLUMN_CHANGES = """
SELECT DISTINCT attrelid::regclass::text FROM (
  SELECT attrelid FROM pg_attribute WHERE attnum > 0 AND {is_held}) AS changed
JOIN pg_class ON oid = attrelid WHERE relkind = 'r' AND oid <> ALL ({dropped}::oid[]) ORDER BY 1"""

_IN_FILES = """
SELECT oid::int8, oid::regclass::text, relfilenode = ANY ({removed}::oid[]) FROM pg_class
WHERE relkind = 'r' AND relpersistence = 'p' AND relnamespace <> 'pg_catalog'::regnamespace
  AND ({files}::oid[] IS NULL OR relfilenode = ANY ({files}::oid[] || {removed}::oid[]))
ORDER BY 2"""

_LARGE_OBJECTS = """
SELECT EXISTS (SELECT FROM pg_largeobject WHERE {is_held})
  OR EXISTS (SELECT FROM pg_largeobject_metadata WHERE {is_held})"""

_SEQUENCES = """
SELECT seqrelid::regclass::text, pg_sequence_last_value(seqrelid) FROM pg_sequence
JOIN pg_class ON oid = seqrelid WHERE relfilenode = ANY ({removed}::oid[])
  AND pg_sequence_last_value(seqrelid) IS NOT NULL"""

_CHANGES = """
CREATE UNLOGGED TABLE {changes} AS
WITH olds_left AS (SELECT *, row_number() OVER (PARTITION BY key) AS twin FROM {olds} old
  WHERE NOT EXISTS (SELECT FROM {news} WHERE place = old.successor)),
news_left AS (SELECT *, row_number() OVER (PARTITION BY key) AS twin FROM {news} new
  WHERE NOT EXISTS (SELECT FROM {olds} WHERE successor = new.place)),
pairs (old, old_key, new, new_key, writer, link) AS (
  SELECT old.line, old.key, new.line, new.key, writer, NULL
  FROM {olds} old JOIN {news} new ON new.place = old.successor
  UNION ALL SELECT old.line, old.key, new.line, new.key, writer,
    CASE WHEN old.line IS NULL THEN new.link WHEN new.line IS NULL THEN old.link END
  FROM olds_left old FULL JOIN news_left new USING (key, twin))
SELECT convert_to(old, getdatabaseencoding()) AS old, convert_to(new, getdatabaseencoding()) AS new,
  writer, taken.key IS NOT NULL AND new_key IS DISTINCT FROM old_key AS is_strict, pairs.link
FROM pairs LEFT JOIN {olds} taken ON {has_key} AND taken.key = new_key
WHERE old IS DISTINCT FROM new OR NOT {has_key}
  AND (new, writer) IN (SELECT new, writer FROM pairs WHERE old IS DISTINCT FROM new)"""


@dataclass(frozen=True, slots=True)
class HeldCommit:
    """The prepared transaction. Every id from `horizon` on was given out after its commit.

    It has written in those `files`, if they are known, and its commit deletes the `removed` ones.
    """

    xid: int
    horizon: int
    files: Sequence[int] | None
    removed: Sequence[int]

    def query(self, text: str, **more: Sequence[int]) -> str:
        lists = {"files": self.files, "removed": self.removed, **more}
        values = {name: literal(None if one is None else list(one)) for name, one in lists.items()}
        return text.format(**values, is_held=_IS_HELD.format(xid=f"'{self.xid}'::xid"))

    def is_since(self, column: str) -> str:
        """Whether that system column has the transaction's id, or one that was given out after."""
        return f"age({column}) BETWEEN age('{self.horizon}'::xid) + 1 AND age('{self.xid}'::xid)"


@dataclass(frozen=True, slots=True)
class ChangedTable:
    """A table in the copy, and as it is `live`. One that is `rewritten` has got a new file."""

    shape: Shape
    live: Shape | None
    rewritten: bool

    @property
    def key(self) -> Unique | None:
        """The live table's best key that it also had then."""
        then = [set(key.columns) for key in self.shape.keys]
        now = self.live.keys if self.live else ()
        return next((key for key in now if set(key.columns) in then), None)

    def scratch(self, part: str) -> str:
        return f"{SCRATCH}.{part}_{self.shape.oid}"

    @property
    def changes(self) -> str:
        """The copy's table with a `CHANGE` for each row."""
        return self.scratch("changes")


def held_commit(
    old: Database, xid: int, files: Sequence[int] | None, removed: Sequence[int]
) -> HeldCommit:
    """Call this before anything is written in the copy."""
    following = old.value("SELECT next_xid FROM pg_control_checkpoint()")
    return HeldCommit(xid, int(following.partition(":")[2]), files, removed)


def dropped_tables(old: Database, held: HeldCommit) -> list[int]:
    """The OIDs of the tables that it drops."""
    return old.column(held.query(_DROPPED))


def tables_with_column_changes(old: Database, held: HeldCommit, dropped: list[int]) -> list[str]:
    """Those that it keeps, but of which it alters or drops a column."""
    return old.column(held.query(_WITH_COLUMN_CHANGES, dropped=dropped))


def written_tables(old: Database, held: HeldCommit) -> list[tuple[int, str, bool]]:
    """The tables in which it may have changed rows: OID, name, and whether it is rewritten."""
    return old.rows(held.query(_IN_FILES))


def changes_large_objects(old: Database, held: HeldCommit) -> bool:
    """Whether it overwrites or deletes any. One that it only creates does no harm."""
    file = old.value("SELECT pg_relation_filenode('pg_largeobject')::int8")
    owners_file = old.value("SELECT pg_relation_filenode('pg_largeobject_metadata')::int8")
    may_have = held.files is None or not {file, owners_file}.isdisjoint(held.files)
    return may_have and bool(old.value(held.query(_LARGE_OBJECTS)))


def restarted_sequences(old: Database, held: HeldCommit) -> dict[str, int]:
    """The last value of each sequence that it sets back, as TRUNCATE can."""
    return dict(old.rows(held.query(_SEQUENCES)))


def _fields(table: ChangedTable) -> str:
    """What is kept of a row: its key, its link and its text."""
    shape = table.shape
    key = list(table.key.columns if table.key else shape.names)
    moving = {one.name for one in shape.columns if one.partitions or one.generated}
    link = sorted(set(key) - moving or set(shape.names) - moving)
    linked = row_text(link) if shape.root != shape.name else "NULL"
    return f"{row_text(key)}, {linked}, {row_text(shape.names)}"


def _fill(
    old: Database, table: ChangedTable, name: str, statements: Sequence[str], *parts: str
) -> None:
    view = table.scratch("view")
    old.rows(f"CREATE VIEW {view} AS SELECT ctid, xmin, xmax, * FROM ONLY {name}")
    run_on(old, name, statements, [view, *map(table.scratch, parts)])
    old.rows(f"DROP VIEW {view}")


def read_before(old: Database, held: HeldCommit, table: ChangedTable) -> None:
    """Keep the rows that it may have deleted or replaced, and those that could be taken for new.

    The xmax of a row that others have locked too is a multixact's number.
    """
    multixacts = old.value("SELECT max(mxid_age(datminmxid)) FROM pg_database")
    locked = f"{held.is_since('xmax')} OR mxid_age(xmax) BETWEEN 1 AND {multixacts}"
    where = "true" if table.rewritten else f"{held.is_since('xmin')} OR xmax <> '0' AND ({locked})"
    seen, view = table.scratch("seen"), table.scratch("view")
    with old.transaction(), reactions.unseen(old):
        old.rows(
            f"SET LOCAL allow_system_table_mods = on; CREATE SCHEMA IF NOT EXISTS {SCRATCH};"
            f"SET LOCAL allow_system_table_mods = off; GRANT USAGE ON SCHEMA {SCRATCH} TO PUBLIC;"
            f"CREATE UNLOGGED TABLE {seen} (place tid, key text, link text, line text)"
        )
        reading = f"INSERT INTO {seen} SELECT ctid, {_fields(table)} FROM {view} WHERE {where}"
        _fill(old, table, table.shape.name, [reading], "seen")


def commit(old: Database) -> None:
    """Only a new session sees all that has changed."""
    old.rows(f"COMMIT PREPARED '{HELD}'")


def read_after(old: Database, held: HeldCommit, table: ChangedTable, name: str) -> int:
    """Fill the `changes` of the table, which now has that name; returns their bytes.

    The links between versions are followed first, since reading a page may prune them.
    """
    seen, olds, news, view = map(table.scratch, ("seen", "olds", "news", "view"))
    successor = "NULL::tid" if table.rewritten else f"currtid2({literal(name)}, place)"
    adding = f"INSERT INTO {news} SELECT ctid, xmin::text, {_fields(table)} FROM {view} there"
    statements = [adding]
    if not table.rewritten:
        is_new = f"NOT EXISTS (SELECT FROM {olds} WHERE place = there.ctid)"
        is_there = f"EXISTS (SELECT FROM {view} WHERE ctid = old.place)"
        statements = [
            f"{adding} WHERE {held.is_since('xmin')} AND {is_new}",
            f"DELETE FROM {olds} old WHERE successor = place AND {is_there}",
        ]
    with old.transaction(), reactions.unseen(old):
        old.rows(
            f"CREATE UNLOGGED TABLE {olds} AS SELECT {successor} AS successor, * FROM {seen};"
            f"CREATE UNLOGGED TABLE {news} (place tid, writer text, key text, link text, line text)"
            f";DROP TABLE {seen}; ANALYZE {olds} (place, successor)"
        )
        _fill(old, table, name, statements, "olds", "news")
        old.rows(f"ANALYZE {olds} (place, successor, key), {news} (place, key)")
        if table.key:  # a row that is there as before was not changed, wherever it has come from
            old.rows(
                f"WITH same AS (DELETE FROM {news} new USING {olds} old WHERE new.key = old.key"
                " AND new.line = old.line RETURNING old.place)"
                f" DELETE FROM {olds} WHERE place IN (TABLE same)"
            )
        names = {"changes": table.changes, "olds": olds, "news": news}
        old.rows(f"{_CHANGES.format(**names, has_key=bool(table.key))}; DROP TABLE {olds}, {news}")
    size = "sum(coalesce(length(old), 0) + coalesce(length(new), 0) + 64)"
    return int(old.value(f"SELECT coalesce({size}, 0) FROM {table.changes}"))
