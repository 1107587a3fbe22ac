"""What would keep the source from taking the rows that are written after the cut-over."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence

from pgstead.agent.common.units import some
from pgstead.clusters.imports import catalog, owners, reactions, rows, subscriptions
from pgstead.clusters.imports.catalog import OWN, Table
from pgstead.clusters.imports.replication import LOCK
from pgstead.clusters.imports.sides import Database, ServerError, literal

Shape = Mapping[str, Mapping[str, str]]
"""What decides whether rows fit into a database: digests by the kind and the name of an object."""

# A partition has no digest, since its columns are those of its parent. Nor has an extension's
# table. Only the digests of columns are the same in all major versions.
_SHAPE = f"""SET jit = off; {OWN}, parts (kind, name, definition) AS (
SELECT CASE relkind WHEN 'c' THEN 'composite' ELSE 'table' END, name, CASE WHEN NOT relispartition
  THEN ARRAY(SELECT (attname, format_type(atttypid, atttypmod), attnotnull, attidentity,
      attgenerated) FROM pg_attribute WHERE attrelid = r.oid AND attnum > 0 AND NOT attisdropped
    ORDER BY attname)::text END
FROM relations r WHERE relkind IN ('r', 'p', 'c')
UNION ALL SELECT 'table', oid::regclass::text, NULL FROM pg_class WHERE relkind = 'r'
  AND oid IN (SELECT oid FROM configured EXCEPT SELECT oid FROM relations)
UNION ALL SELECT 'partition', name, NULL FROM relations
WHERE relispartition AND relkind IN ('r', 'p')
UNION ALL SELECT 'sequence', seqrelid::regclass::text, (seqmin, seqmax)::text FROM pg_sequence
WHERE seqrelid IN (SELECT oid FROM relations UNION SELECT oid FROM configured)
UNION ALL SELECT 'type', oid::regtype::text, (format_type(typbasetype, typtypmod), typnotnull,
  ARRAY(SELECT enumlabel FROM pg_enum WHERE enumtypid = t.oid ORDER BY 1))::text
FROM pg_type t WHERE typtype IN ('d', 'e') AND typnamespace IN (SELECT oid FROM schemas)
UNION ALL SELECT 'keys', name, (indkey[:indnkeyatts - 1], indexprs, indpred)::text
FROM relations JOIN pg_index ON indrelid = oid WHERE (indisunique OR indisexclusion) AND indisvalid
  AND NOT EXISTS (SELECT FROM pg_inherits WHERE inhrelid = indexrelid)
UNION ALL SELECT 'keys', name, (conkey, confrelid, confkey)::text
FROM relations r JOIN pg_constraint ON conrelid = r.oid WHERE contype = 'f' AND conparentid = 0
  AND EXISTS (SELECT FROM pg_partitioned_table WHERE partrelid IN (conrelid, confrelid)))
SELECT kind, name,
  coalesce(string_agg(left(encode(sha256(convert_to(definition, 'UTF8')), 'hex'), 16), ' '), '')
FROM parts GROUP BY 1, 2 ORDER BY 1, 2"""

# The tables and sequences of extensions that have rows of the user's, and whether the login could
# write to them. Only an owner can switch row triggers off.
_OF_EXTENSIONS = f"""{OWN}
SELECT oid::regclass::text, pg_has_role(relowner, 'USAGE') OR has_table_privilege(oid, 'UPDATE')
  AND (relkind = 'S' OR has_table_privilege(oid, 'INSERT') AND has_table_privilege(oid, 'DELETE')
    AND NOT EXISTS (SELECT FROM pg_trigger
      WHERE tgrelid = c.oid AND NOT tgisinternal AND tgtype & 1 = 1))
FROM pg_class c WHERE relkind IN ('r', 'S') AND oid IN (SELECT oid FROM configured) ORDER BY 1"""

_OF_LARGE_OBJECTS = """
SELECT DISTINCT role::regrole::text, is_owner
FROM (SELECT DISTINCT lomowner, lomacl FROM pg_largeobject_metadata) AS objects, LATERAL (
  SELECT lomowner, true UNION SELECT grantee, false FROM aclexplode(lomacl) WHERE grantee <> 0
) AS roles (role, is_owner)"""

_LOCK_NOT_AVAILABLE = "55P03"


# -- before the cut-over


def in_source(source: Database) -> Iterator[str]:
    """Why a return would fail with this login."""
    tables, of_extensions = catalog.tables(source), dict(source.rows(_OF_EXTENSIONS))
    others = [one.name for one in tables if not one.owned]
    others += [name for name, _, settable in catalog.sequences(source) if not settable]
    if others := [name for name in others if name not in of_extensions]:
        yield f"the login does not own: {some(others)}"
    if feeding := subscriptions.enabled(source, owned=False):
        yield (
            "a return could delete rows that these subscriptions bring, so disable them before the"
            f" cut-over: {some(feeding)}"
        )
    yield from _refused_statements(source, [one for one in tables if one.owned])


def _refused_statements(source: Database, tables: Sequence[Table]) -> Iterator[str]:
    """If event triggers would see a return, try one statement of each kind, and roll them back."""
    if not source.value("SELECT true FROM pg_event_trigger WHERE evtenabled <> 'D'"):
        return
    firing: list[str] = []
    try:
        with source.errors(), source.connection.transaction(force_rollback=True):
            source.rows(f"SET LOCAL lock_timeout = '{LOCK}'")
            with reactions.unseen(source) as firing:
                if firing:
                    _try_statements(source, [one.name for one in tables])
    except ServerError as error:
        if error.code is None:
            raise
        if error.code != _LOCK_NOT_AVAILABLE:
            yield (
                f"an event trigger ({some(firing)}) refuses what a return runs:"
                f" {error.message.removeprefix(f'{source.title}: ')}. Disable it before `--back`,"
                " or GRANT SET ON PARAMETER session_replication_role to the login"
            )


def _try_statements(source: Database, names: Sequence[str]) -> None:
    for name in [one for one in names if owners.has_code(source, one)][:1]:
        owners.run(source, name, [])
    switches = reactions.of_tables(source, names, detaching=False)
    for statement in {one.what: one.off for one in switches}.values():
        source.rows(statement)


def warnings(source: Database) -> Iterator[str]:
    """What may come to be in the way."""
    if names := _read_only(source):
        yield (
            "`--back` needs these to stay unchanged, since they are an extension's and the login"
            f" may not write to them: {some(names)}"
        )
    if source.value("SELECT true FROM pg_extension WHERE extname = 'pg_partman'"):
        yield (
            "pause pg_partman's maintenance until the cut-over, since a new partition means a new"
            " copy. `--back` repeats in the source what it does to declarative partitions later"
        )


def _read_only(source: Database) -> list[str]:
    return [name for name, writable in source.rows(_OF_EXTENSIONS) if not writable]


def checksums(database: Database, names: Collection[str] | None = None) -> dict[str, str]:
    """Of these tables and sequences; by default, of those that the login may only read."""
    if not (names := _read_only(database) if names is None else names):
        return {}
    found = {
        one.name: rows.checksum(database, one)
        for one in catalog.tables(database)
        if one.name in names
    }
    for name in (one for one, *_ in catalog.sequences(database) if one in names):
        found[name] = str(database.value(f"SELECT pg_sequence_last_value({literal(name)})"))
    return found


# -- after it


def shape(database: Database) -> Shape:
    """As it is now. This locks no table."""
    found: dict[str, dict[str, str]] = defaultdict(dict)
    for kind, name, digest in database.rows(_SHAPE):
        found[kind][name] = digest
    return dict(found)


def _changed(source: Shape, here: Shape, kind: str) -> list[str]:
    theirs = source.get(kind, {})
    return [k for k, v in here.get(kind, {}).items() if v and theirs.get(k) not in (None, "", v)]


def misfits(source: Shape, here: Shape) -> list[str]:
    """What has to be changed in the source before it can take rows. Partitions need not be."""
    new = [
        f"new {kind} {name}"
        for kind in ("table", "sequence")
        for name in here.get(kind, {})
        if name not in source.get(kind, {}) and name not in here.get("partition", {})
    ]
    columns = _changed(source, here, "table") + _changed(source, here, "composite")
    return new + [f"columns of {name}" for name in columns]


def risks(before: Shape, here: Shape) -> list[str]:
    """Changes in one database that allow values which it has refused `before`."""
    keys = here.get("keys", {})
    return [
        *(f"type {name}" for name in _changed(before, here, "type")),
        *(f"limits of sequence {name}" for name in _changed(before, here, "sequence")),
        *(
            f"a key that {name} has lost"
            for name, digests in before.get("keys", {}).items()
            if name in here.get("table", {}) and {*digests.split()} - {*keys.get(name, "").split()}
        ),
    ]


def lacking_roles(here: Database, roles: Mapping[str, bool]) -> list[str]:
    """Those that large objects need, and that are not among the source's `owners.roles`."""
    needed = here.rows(_OF_LARGE_OBJECTS)
    return sorted({k for k, owns in needed if k not in roles or (owns and not roles[k])})
