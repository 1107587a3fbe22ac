"""Compare the rows, sequences and large objects of two databases, and make them equal."""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterator, Sequence
from contextlib import closing, contextmanager
from typing import Any, TypeVar

from pgstead.agent.common.units import some
from pgstead.clusters.imports import catalog, owners
from pgstead.clusters.imports.catalog import Table
from pgstead.clusters.imports.sides import Database, literal
from pgstead.errors import Refused
from pgstead.parallel import together

T = TypeVar("T")

BUCKETS = 1 << 16
"""Rows are sorted into so many by their hash; only buckets that differ are copied."""

BATCH = 200
"""Sequences in one statement."""

PIECE = 1 << 22
"""Bytes of a large object that are read at once."""

# Statements that switch off what would react to copied rows, each with the one that undoes it.
# The table's owner may run them. A superuser's `session_replication_role` spares foreign keys.
# Before PostgreSQL 15, a partition's part of a trigger is internal, and cannot be disabled.
_REACTIONS = """
WITH changed AS (SELECT unnest({tables}::regclass[]) AS id),
family AS (SELECT id FROM changed UNION SELECT pg_partition_ancestors(id) FROM changed)
SELECT format('ALTER TABLE ONLY %s DISABLE %s %I', id, kind, name),
  format('ALTER TABLE ONLY %s ENABLE %s %s %I',
    id, CASE state WHEN 'A' THEN 'ALWAYS' WHEN 'R' THEN 'REPLICA' END, kind, name)
FROM changed JOIN (
  SELECT tgrelid, 'TRIGGER', tgname, tgenabled FROM pg_trigger WHERE NOT tgisinternal
  UNION ALL SELECT ev_class, 'RULE', rulename, ev_enabled FROM pg_rewrite
) AS reactions (relation, kind, name, state) ON relation = id WHERE state <> 'D'
UNION ALL SELECT format('DROP TRIGGER %I ON %s', tgname, tgrelid::regclass),
  format('%s; COMMENT ON TRIGGER %I ON %s IS %L;', pg_get_triggerdef(oid), tgname,
    tgrelid::regclass, obj_description(oid, 'pg_trigger')) || CASE tgenabled WHEN 'O' THEN ''
    ELSE format('ALTER TABLE %s ENABLE ALWAYS TRIGGER %I', tgrelid::regclass, tgname) END
FROM pg_trigger JOIN pg_partitioned_table ON partrelid = tgrelid
WHERE tgrelid IN (TABLE family) AND NOT tgisinternal AND tgtype & 1 = 1 AND tgenabled IN ('O', 'A')
  AND current_setting('server_version_num')::int < 150000
UNION ALL SELECT format('ALTER TABLE %s DROP CONSTRAINT %I', conrelid::regclass, conname),
  format('ALTER TABLE %s ADD CONSTRAINT %I %s; COMMENT ON CONSTRAINT %2$I ON %1$s IS %4$L',
    conrelid::regclass, conname,
    concat(pg_get_constraintdef(oid), CASE WHEN {in_haste} AND {plain} THEN ' NOT VALID' END),
    obj_description(oid, 'pg_constraint'))
FROM pg_constraint WHERE contype = 'f' AND conparentid = 0
  AND current_setting('session_replication_role') <> 'replica'
  AND (conrelid IN (TABLE family) OR confrelid IN (TABLE family))"""

# A foreign key with a partitioned table cannot be validated later.
_PLAIN = """convalidated
  AND NOT EXISTS (SELECT FROM pg_partitioned_table WHERE partrelid IN (conrelid, confrelid))"""

_VALIDATIONS = f"""
SELECT format('ALTER TABLE %s VALIDATE CONSTRAINT %I', conrelid::regclass, conname)
FROM pg_constraint WHERE contype = 'f' AND conparentid = 0 AND {_PLAIN}"""

_WRITTEN = """
SELECT relid::regclass::text, n_tup_ins + n_tup_upd + n_tup_del FROM pg_stat_xact_user_tables
WHERE schemaname !~ '^pg_temp'"""

_LARGE_OBJECTS = f"""
SELECT m.oid, pg_get_userbyid(lomowner), ARRAY(
    SELECT format('%s ON LARGE OBJECT %s TO %s', privilege_type, m.oid,
      CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::regrole::text END)
    FROM aclexplode(lomacl) WHERE grantee <> lomowner ORDER BY 1),
  (WITH RECURSIVE pieces (next, size, digest) AS (SELECT 0::bigint, {PIECE}, ''
    UNION ALL SELECT next + {PIECE}, length(piece), md5(digest || md5(piece))
    FROM pieces, lo_get(m.oid, next, {PIECE}) AS piece WHERE size = {PIECE})
  SELECT digest FROM pieces ORDER BY next DESC LIMIT 1)
FROM pg_largeobject_metadata m"""


def both(ask: Callable[[Database], T], one: Database, other: Database) -> tuple[T, T]:
    """What both answer, asked side by side."""
    said = together(ask, {"one": one, "other": other})
    return said["one"], said["other"]


def _hash(table: Table) -> str:
    return f"""hashtextextended(ROW({", ".join(table.columns)})::text COLLATE "C", 0)"""


def _rows(table: Table) -> str:
    return f"(SELECT * FROM ONLY {table.name} {table.where}) AS rows"


def are_equal(one: Database, other: Database, table: Table) -> bool:
    """Whether both have the same rows. A sum of hashes needs no key and no order."""
    asked = f"SELECT count(*), sum({_hash(table)}) FROM {_rows(table)}"
    ours, theirs = both(lambda database: owners.rows(database, table.name, asked), one, other)
    return ours == theirs


def _differing_buckets(one: Database, other: Database, table: Table) -> list[int]:
    asked = (
        f"SELECT hash & {BUCKETS - 1} AS bucket, count(*), sum(hash)"
        f" FROM (SELECT {_hash(table)} AS hash FROM {_rows(table)} OFFSET 0) AS hashes GROUP BY 1"
    )
    ours, theirs = both(lambda database: set(owners.rows(database, table.name, asked)), one, other)
    return sorted({bucket for bucket, *_ in ours ^ theirs})


def validations(database: Database) -> list[str]:
    """Statements that validate the foreign keys again that are valid now."""
    return database.column(_VALIDATIONS)


def make_equal(
    origin: Database, copy: Database, tables: Sequence[Table], *, in_haste: bool = False
) -> None:
    """Give `copy` the rows of these tables, and all sequences and large objects, and prove that.

    Both must stand still, `origin` at least in a snapshot. Rows and large objects change in one
    transaction. `in_haste` leaves `validations` for later. Raises `Refused` for a difference.
    """
    with copy.transaction():
        if copy.is_superuser:  # so that event triggers do not see it
            copy.rows("SET LOCAL session_replication_role = replica")
        unequal, written = _copy_rows(origin, copy, tables, in_haste=in_haste)
        if written:
            logs = [one for one in catalog.tables(origin) if one.name in written]
            unequal = (unequal - written) | _copy_rows(origin, copy, logs, in_haste=in_haste)[0]
        unequal |= {*_copy_large_objects(origin, copy), *_copy_sequences(origin, copy)}
        if unequal:
            raise Refused(f"{copy.title} differs after copying: {some(sorted(unequal))}")


def _copy_rows(
    origin: Database, copy: Database, tables: Sequence[Table], *, in_haste: bool
) -> tuple[set[str], set[str]]:
    """Returns the tables that still differ, and those that event triggers have written to."""
    differing = [(one, _differing_buckets(origin, copy, one)) for one in tables]
    changed = [(table, buckets) for table, buckets in differing if buckets]
    names = literal([table.name for table, _ in changed])
    reactions = copy.rows(_REACTIONS.format(tables=names, in_haste=in_haste, plain=_PLAIN))
    written = _alter(copy, [off for off, _ in reactions])
    if changed:
        owners.look_again(copy)
    # Code comes last, since it could add code to the owner's other tables.
    for table, buckets in sorted(changed, key=lambda one: owners.has_code(copy, one[0].name)):
        written |= _replace(origin, copy, table, buckets)
    copy.rows("SET CONSTRAINTS ALL IMMEDIATE")
    written |= _alter(copy, [on for _, on in reactions])
    return {table.name for table, _ in changed if not are_equal(origin, copy, table)}, written


@contextmanager
def _noting_writes(database: Database) -> Iterator[set[str]]:
    """Gives a set that has, afterwards, the tables that were written to."""
    before, written = set(database.rows(_WRITTEN)), set[str]()
    yield written
    written |= {name for name, _ in set(database.rows(_WRITTEN)) - before}


def _alter(database: Database, statements: list[str]) -> set[str]:
    if not statements:
        return set()
    with _noting_writes(database) as written:
        for statement in statements:
            database.rows(statement)
    return written


def _replace(origin: Database, copy: Database, table: Table, buckets: list[int]) -> set[str]:
    """Returns the other tables that event triggers have written to."""
    chosen = f"{_hash(table)} & {BUCKETS - 1} IN (SELECT unnest({literal(buckets)}::int8[]))"
    if table.where:
        chosen += f" AND ({table.where.strip()[len('WHERE') :]})"
    columns, rows = ", ".join(table.columns), f"FROM ONLY {table.name} WHERE {chosen}"
    if not owners.has_code(copy, table.name):
        copy.rows(f"DELETE {rows}")
        into = f"{table.name} ({columns})" if columns else table.name
        _pass_on(origin, table, f"SELECT {columns} {rows}", copy, into)
        return set()
    with (
        _noting_writes(copy) as written,
        owners.replacing(copy, table.name, f"SELECT {columns} {rows}"),
    ):
        _pass_on(origin, table, f"SELECT ROW({columns})::text AS line {rows}", copy, owners.LINES)
    return written - {table.name}


def _pass_on(origin: Database, table: Table, query: str, copy: Database, into: str) -> None:
    encoding = f"(ENCODING {literal(origin.value('SHOW server_encoding'))})"
    writing = f"COPY {into} FROM STDIN {encoding}".encode()
    with (
        owners.reading(origin, table.name, query) as as_owner,
        closing(_read(origin, f"COPY ({as_owner}) TO STDOUT {encoding}")) as pieces,
        copy.errors(),
        copy.connection.cursor().copy(writing) as stream,
    ):
        for piece in pieces:
            stream.write(piece)


def _read(database: Database, statement: str) -> Generator[Any, None, None]:
    with database.errors(), database.connection.cursor().copy(statement.encode()) as out:
        yield from out


def _large_objects(database: Database) -> dict[int, tuple[Any, ...]]:
    return {row[0]: row[1:] for row in database.rows(_LARGE_OBJECTS)}


def _copy_large_objects(origin: Database, copy: Database) -> list[str]:
    """Returns those that still differ."""
    wanted, there = both(_large_objects, origin, copy)
    if wanted == there:
        return []
    for oid in (one for one in there if there[one] != wanted.get(one)):
        copy.rows(f"SELECT lo_unlink({oid})")
    for oid, (owner, grants, _) in (one for one in wanted.items() if one[1] != there.get(one[0])):
        copy.rows(f"SELECT lo_create({oid})")
        at = 0
        while piece := origin.value(f"SELECT lo_get({oid}, {at}, {PIECE})"):
            copy.rows(f"SELECT lo_put({oid}, {at}, decode('{piece.hex()}', 'hex'))")
            at += len(piece)
        role = copy.value(f"SELECT quote_ident({literal(owner)})")
        if not copy.value(f"SELECT pg_has_role({literal(owner)}, 'USAGE')"):
            raise Refused(
                f"{copy.title}: large object {oid} belongs to {owner}, which the login lacks",
                hint=f"run GRANT {role} TO {copy.value('SELECT current_user')} there, and retry",
            )
        copy.rows(f"ALTER LARGE OBJECT {oid} OWNER TO {role}")
        for grant in grants:
            copy.rows(f"GRANT {grant}")
    there = _large_objects(copy)
    return [f"large object {one}" for one in wanted | there if wanted.get(one) != there.get(one)]


def _positions(database: Database, names: Sequence[str]) -> set[tuple[Any, ...]]:
    """Read by their owners, who could put a view in a sequence's place at any moment."""
    by_role: dict[str, list[str]] = {}
    for name in names:
        by_role.setdefault(owners.role(database, name), []).append(name)
    positions = set()
    for owned in by_role.values():
        for batch in (owned[at : at + BATCH] for at in range(0, len(owned), BATCH)):
            asked = (
                f"SELECT {literal(one)}::text, last_value, is_called FROM {one}" for one in batch
            )
            positions.update(owners.rows(database, batch[0], " UNION ALL ".join(asked)))
    return positions


def damaged_sequences(database: Database) -> list[str]:
    """A standby that is promoted soon after an unlogged sequence was made has it without a row."""
    names = [name for name, *_ in catalog.sequences(database)]
    return sorted({*names} - {name for name, *_ in _positions(database, names)})


def _copy_sequences(origin: Database, copy: Database) -> list[str]:
    """Returns those that still differ."""
    names = [name for name, *_ in catalog.sequences(origin)]
    wanted, there = both(lambda database: _positions(database, names), origin, copy)
    moved = wanted - there
    if moved:
        copy.rows("".join(f"SELECT setval({', '.join(map(literal, one))});" for one in moved))
    return [f"sequence {name}" for name, *_ in moved - _positions(copy, [one[0] for one in moved])]
