"""Foreign keys as the catalogs have them, and a query for the rows that break one."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from pgstead.clusters.imports.sides import Database, literal
from pgstead.clusters.undo.shapes import compare, comparison_of

type Row = tuple[str, str]
"""Its table or partition, and its `ctid`."""

_PAIRS = """unnest(conkey, confkey, conffeqop, conppeqop, conpfeqop) WITH ORDINALITY
  AS pairs (own, other, of_children, of_parents, of_both, at)
  JOIN pg_attribute child ON (child.attrelid, child.attnum) = (conrelid, own)
  JOIN pg_attribute parent ON (parent.attrelid, parent.attnum) = (confrelid, other)"""


def of_each_column(value: str) -> str:
    """SQL for an array over a key in pg_constraint; `child` and `parent` are in pg_attribute."""
    return f"ARRAY(SELECT {value} FROM {_PAIRS} ORDER BY at)"


def comparisons(operator: str, left: str, right: str) -> str:
    """Likewise, with `comparison_of` each column."""
    types = f"{left}.atttypid", f"{right}.atttypid"
    return f"to_json({of_each_column(comparison_of(operator, *types, f'{left}.attcollation'))})"


# A key has a further row for each partition that it refers to.
_KEYS = f"""
SELECT quote_ident(conname), conrelid::regclass::text, confrelid::regclass::text,
  conrelid IN (SELECT partrelid FROM pg_partitioned_table), pg_get_constraintdef(oid),
  {of_each_column("quote_ident(child.attname)")}, {of_each_column("quote_ident(parent.attname)")},
  {comparisons("of_both", "parent", "child")}, confmatchtype = 'f'
FROM pg_constraint c WHERE contype = 'f'
  AND NOT EXISTS (SELECT FROM pg_constraint WHERE (oid, conrelid) = (c.conparentid, c.conrelid))"""


@dataclass(frozen=True, slots=True)
class ForeignKey:
    """Its `clause` follows its name in ADD CONSTRAINT."""

    name: str
    table: str
    referenced: str
    is_partitioned: bool
    clause: str
    columns: Sequence[str]
    referenced_columns: Sequence[str]
    equals: Sequence[Sequence[str]]
    matches_fully: bool

    def violations(
        self, tables: Sequence[str], referenced: Sequence[str], among: Sequence[Row] | None = None
    ) -> str:
        """A query for each `Row` without a match. Both lists name each partition."""
        keys = [f"k{at}" for at in range(len(self.columns))]

        def own_rows(table: str) -> str:
            rows = f"SELECT {literal(table)}, ctid, {', '.join(self.columns)} FROM ONLY {table}"
            if among is None:
                return rows
            places = [place for name, place in among if name == table]
            return f"{rows} WHERE ctid = ANY ({literal(places)}::tid[])"

        columns = ", ".join(self.referenced_columns)
        parents = " UNION ALL ".join(f"SELECT {columns} FROM ONLY {name}" for name in referenced)
        pairs = zip(keys, self.equals, strict=True)
        matches = " AND ".join(compare(f"p.{key}", equals, f"f.{key}") for key, equals in pairs)
        listed = ", ".join(keys)
        # OFFSET makes it look each row up in the index, where it might else read all parents.
        return (
            "SELECT name::text, place::text"
            f" FROM ({' UNION ALL '.join(map(own_rows, tables))}) AS f (name, place, {listed})"
            f" WHERE num_nulls({listed}) < {len(keys) if self.matches_fully else 1}"
            f" AND NOT EXISTS (SELECT FROM ({parents}) AS p ({listed})"
            f" WHERE {matches}{'' if among is None else ' OFFSET 0'})"
        )


def key_with_oid(database: Database, oid: int) -> ForeignKey | None:
    """None if it is NOT VALID."""
    return next(iter(_keys(database, f"oid = {oid}")), None)


def keys_of(database: Database, table: str) -> list[ForeignKey]:
    """The valid ones."""
    return _keys(database, f"conrelid = {literal(table)}::regclass")


def no_longer_valid(old: Database, live: Database) -> list[ForeignKey]:
    keys = _keys(live, "true", valid=False)
    valid = {(key.table, key.name) for key in _keys(old, "true")} if keys else set()
    return [key for key in keys if (key.table, key.name) in valid]


def _keys(database: Database, condition: str, *, valid: bool = True) -> list[ForeignKey]:
    asked = f"{_KEYS} AND convalidated = {valid} AND {condition} ORDER BY oid"
    return [ForeignKey(*row) for row in database.rows(asked)]
