"""The columns and keys of a table, and statements on it that run with its owner's rights."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from pgstead.clusters.imports import owners
from pgstead.clusters.imports.sides import Database, literal

_BASE = """(WITH RECURSIVE bases (id, depth) AS (SELECT {}::oid, 0 UNION ALL
    SELECT typbasetype, depth + 1 FROM pg_type JOIN bases ON oid = id WHERE typtype = 'd')
  SELECT '::' || format_type(id, -1) FROM bases WHERE depth > 0 ORDER BY depth DESC LIMIT 1)"""


def comparison_of(operator: str, left: str, right: str, collation: str) -> str:
    """SQL for the argument of `compare`, from the OIDs of an operator, two types and a collation.

    A domain is compared as its base type, as its index does.
    """
    return f"""(SELECT json_build_array(
  concat({_BASE.format(left)}, format(' OPERATOR(%s.%s) ', oprnamespace::regnamespace, oprname)),
  concat({_BASE.format(right)}, ' COLLATE ' || nullif({collation}, 0)::regcollation))
  FROM pg_operator WHERE oid = {operator})"""


def compare(left: str, comparison: Sequence[str], right: str) -> str:
    """A condition for two expressions."""
    return f"({left}){comparison[0]}({right}){comparison[1]}"


_TYPE = "(SELECT atttypid FROM pg_attribute WHERE (attrelid, attnum) = (indrelid, indkey[at - 1]))"

_EQUALS = comparison_of(
    """coalesce(conexclop[at], (SELECT amopopr FROM pg_opclass class
  JOIN pg_amop ON (amopfamily, amoplefttype, amoprighttype) = (opcfamily, opcintype, opcintype)
  WHERE class.oid = indclass[at - 1] AND amopstrategy = 3))""",
    _TYPE,
    _TYPE,
    "indcollation[at - 1]",
)

_SHAPE = f"""
SELECT c.oid::regclass::text, coalesce(pg_partition_root(c.oid), c.oid)::regclass::text,
  (SELECT coalesce(json_agg(json_build_array(quote_ident(attname), attnum,
      format_type(atttypid, atttypmod), attgenerated <> '', attidentity = 'a', attnotnull,
      attname IN (SELECT a.attname FROM pg_partitioned_table JOIN pg_attribute a
        ON a.attrelid = partrelid AND (a.attnum = ANY (partattrs) OR EXISTS (SELECT FROM pg_depend
          WHERE (classid, objid, objsubid, refobjid, deptype)
            = ('pg_class'::regclass, partrelid, a.attnum, partrelid, 'i')))
        WHERE partrelid IN (SELECT pg_partition_ancestors(c.oid)))) ORDER BY attnum), '[]')
    FROM pg_attribute WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped),
  (SELECT coalesce(json_agg(json_build_array(indexrelid::regclass::text,
      ARRAY(SELECT json_build_array(pg_get_indexdef(indexrelid, at, false), {_EQUALS})
        FROM generate_series(1, indnkeyatts) AS at),
      coalesce(pg_get_expr(indpred, indrelid), 'true'),
      ARRAY(SELECT quote_ident(attname) FROM pg_attribute WHERE attrelid = indrelid
        AND (attnum = ANY (indkey[:indnkeyatts - 1]) OR (indexprs, indpred) IS DISTINCT FROM
          (NULL, NULL) AND attnum IN (SELECT refobjsubid FROM pg_depend WHERE refobjid = indrelid
            AND (classid, objid) = ('pg_class'::regclass, indexrelid)))),
      indisunique AND indisvalid AND NOT indisexclusion AND indexprs IS NULL AND indpred IS NULL,
      coalesce((to_jsonb(pg_index) -> 'indnullsnotdistinct')::bool, false),
      EXISTS (SELECT FROM pg_attribute WHERE attrelid = indexrelid AND atttypid >= 16384)
        OR EXISTS (SELECT FROM generate_series(1, indnkeyatts) AS at WHERE {_TYPE} >= 16384))
    ORDER BY indisprimary DESC, indisreplident DESC, indexrelid), '[]')
    FROM pg_index LEFT JOIN pg_constraint ON conindid = indexrelid AND contype = 'x'
    WHERE indrelid = c.oid AND indisready AND (indisunique OR indisexclusion))
FROM pg_class c WHERE c.oid = {{table}} AND relkind = 'r'"""


def unquoted(name: str) -> str:
    return name[1:-1].replace('""', '"') if name.startswith('"') else name


class Column(NamedTuple):
    """Its `name` is quoted. No UPDATE may set one that is `fixed`, an identity."""

    name: str
    number: int
    type: str
    generated: bool
    fixed: bool
    required: bool
    partitions: bool


class Unique(NamedTuple):
    """A unique or an exclusion constraint: two rows collide if all its `parts` do.

    Each part is an expression and a comparison. It depends on `columns`, and holds `where`.
    PostgreSQL looks an operator up by its name, so for `user_types` it may find a role's code.
    """

    name: str
    parts: Sequence[tuple[str, Sequence[str]]]
    where: str
    columns: Sequence[str]
    is_plain: bool
    nulls_collide: bool
    user_types: bool


@dataclass(frozen=True, slots=True)
class Shape:
    """A table that has rows of its own. `root` is its partitioned table, or else itself."""

    oid: int
    name: str
    root: str
    columns: tuple[Column, ...]
    uniques: tuple[Unique, ...]

    @property
    def names(self) -> list[str]:
        return [column.name for column in self.columns]

    @property
    def keys(self) -> list[Unique]:
        """The constraints by which each row can be found, the best first."""
        required = {one.name for one in self.columns if one.required and not one.generated}
        return [one for one in self.uniques if one.is_plain and required.issuperset(one.columns)]

    def numbers(self, names: Iterable[str]) -> str:
        """An array in SQL with the numbers of these columns."""
        wanted = set(names)
        return f"{literal([one.number for one in self.columns if one.name in wanted])}::int2[]"

    def has_columns_of(self, other: Shape) -> bool:
        """A column that was dropped and added again is another one, unless the table is, too."""

        def listed(shape: Shape) -> list[tuple[object, ...]]:
            is_same = self.oid == other.oid
            return [(c.name, c.type, c.generated, is_same and c.number) for c in shape.columns]

        return listed(self) == listed(other)


def shape_of(database: Database, table: int) -> Shape | None:
    """That of the table with this OID; None if there is none."""
    for name, root, columns, uniques in database.rows(_SHAPE.replace("{table}", str(table))):
        parts = tuple(Column(*one) for one in columns), tuple(Unique(*one) for one in uniques)
        return Shape(table, name, root, *parts)
    return None


def run_on(
    database: Database,
    table: str,
    statements: Sequence[str],
    relations: Sequence[str],
    *,
    has_code: bool = False,
) -> None:
    """Within a transaction, run statements that reach the table only through a view.

    `relations` are pgstead's own that they use. If a role's code may run, the table's owner runs
    them, and may use these for so long.
    """
    if not (has_code or owners.has_code(database, table)):
        database.rows(";".join(statements))
        return
    database.rows(f"GRANT SELECT, INSERT, UPDATE, DELETE ON {', '.join(relations)} TO PUBLIC")
    owners.run(database, table, statements, discards=False)
    database.rows(f"REVOKE ALL ON {', '.join(relations)} FROM PUBLIC")
