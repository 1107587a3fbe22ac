"""What a database consists of: its tables, and its schema in a form that can be compared."""

from __future__ import annotations

from dataclasses import dataclass, field

from pgstead.agent.postgres import role_code
from pgstead.agent.upgrades.fallback import COMPARABLE, PUBLISHED
from pgstead.clusters.imports import cron
from pgstead.clusters.imports.sides import NAME, Database
from pgstead.membership import OWN_SCHEMAS

EXTENSION_MEMBERS = "members AS (SELECT classid, objid FROM pg_depend WHERE deptype = 'e')"

OWN = f"""
WITH {EXTENSION_MEMBERS},
-- Indexes, the relations of composite types and the constructors of ranges are parts of members.
of_extensions AS (TABLE members
  UNION ALL SELECT classid, objid FROM pg_depend
  WHERE deptype = 'i' AND (refclassid, refobjid) IN (TABLE members)
  UNION ALL SELECT 'pg_class'::regclass, indexrelid FROM pg_index
  WHERE ('pg_class'::regclass, indrelid) IN (TABLE members)),
schemas AS (SELECT * FROM pg_namespace
  WHERE nspname !~ '^(pg_|(information_schema|{"|".join(OWN_SCHEMAS)})$)'),
relations AS (SELECT oid::regclass::text AS name, * FROM pg_class
  WHERE relnamespace IN (SELECT oid FROM schemas)
    AND ('pg_class'::regclass, oid) NOT IN (TABLE of_extensions)),
-- The rows of an extension's tables that belong to the user.
configured AS (SELECT oid, rows FROM (
    SELECT unnest(extconfig) AS oid, unnest(extcondition) AS rows FROM pg_extension) AS dumped
  WHERE oid::regclass::text NOT IN {cron.HISTORY})"""

# An index that can be the replica identity of a `published` table's copy. The copy has the source's
# publications, whose row filters may only name columns of the identity.
UNIQUE_INDEX = """(SELECT indexrelid FROM pg_index
  WHERE indrelid = published.oid AND indisunique AND indisvalid AND indimmediate
    AND NOT indisexclusion AND indexprs IS NULL AND indpred IS NULL
    AND NOT EXISTS (SELECT FROM pg_attribute WHERE attrelid = indrelid
      AND attnum = ANY (indkey[:indnkeyatts - 1]) AND (NOT attnotnull OR attgenerated <> ''))
    AND NOT EXISTS (SELECT FROM pg_constraint
      WHERE conrelid = indrelid AND contype = 'n' AND NOT convalidated)
    AND NOT EXISTS (SELECT FROM pg_publication_rel r JOIN pg_publication p ON p.oid = prpubid
      WHERE (prrelid = indrelid OR prrelid IN (SELECT pg_partition_ancestors(indrelid)))
        AND (pubupdate OR pubdelete) AND to_jsonb(r) ->> 'prqual' IS NOT NULL)
  ORDER BY indnkeyatts, indexrelid::regclass::text LIMIT 1)"""

# Since PostgreSQL 18, a published table with a generated column refuses updates of whole rows.
_TABLES = f"""SET jit = off; {OWN}
SELECT c.oid::regclass::text, coalesce(configured.rows, ''),
  ARRAY(SELECT quote_ident(attname) FROM pg_attribute WHERE attrelid = c.oid AND attnum > 0
    AND NOT attisdropped AND attgenerated = '' ORDER BY attname),
  pg_table_size(c.oid), pg_has_role(relowner, 'USAGE'),
  has_schema_privilege(relnamespace, 'USAGE') AND has_table_privilege(c.oid, 'SELECT'),
  row_security_active(c.oid), c.relreplident,
  CASE WHEN published.oid IS NULL OR configured.oid IS NOT NULL OR generates_key THEN 'apart'
    WHEN identity IS NOT NULL THEN 'keyed'
    WHEN generates AND current_setting('server_version_num')::int >= 180000 THEN 'apart'
    WHEN coalesce(key, {UNIQUE_INDEX}) IS NOT NULL THEN 'whole'
    WHEN NOT generates AND {COMPARABLE} THEN 'keyless' ELSE 'apart' END,
  ARRAY(SELECT quote_ident(attname) FROM pg_attribute WHERE attrelid = c.oid
    AND NOT attisdropped AND attgenerated = 's' ORDER BY attname)
FROM pg_class c LEFT JOIN configured USING (oid) LEFT JOIN {PUBLISHED} ON published.oid = c.oid
WHERE relkind = 'r' AND (c.oid IN (SELECT oid FROM relations) OR configured.oid IS NOT NULL)
ORDER BY 1"""

_SEQUENCES = f"""{OWN}
SELECT oid::regclass::text, has_sequence_privilege(oid, 'SELECT'),
  has_sequence_privilege(oid, 'UPDATE')
FROM (SELECT oid FROM pg_class WHERE relkind = 'S'
  AND oid IN (SELECT oid FROM relations UNION SELECT oid FROM configured) OFFSET 0) AS s
ORDER BY 1"""

# Each object has a name, what reads the same in all major versions, and the rest of its definition.
# That is taken from the catalog as it is, since printing it would lock the tables. The order of an
# inheriting table's columns is not kept by a dump.
_SCHEMA = f"""{OWN}, objects (name, alike, more) AS (
SELECT CASE relkind WHEN 'S' THEN 'sequence ' WHEN 'v' THEN 'view ' WHEN 'm' THEN 'view '
    WHEN 'c' THEN 'type ' ELSE 'table ' END || name,
  (relkind, pg_get_userbyid(relowner), relrowsecurity, relforcerowsecurity)::text,
  (oid, relpersistence, relacl, reloptions, relpartbound, relreplident)::text
FROM relations WHERE relkind NOT IN ('i', 'I')
UNION ALL SELECT 'columns of ' || name,
  string_agg(concat_ws(' ', attname, format_type(atttypid, atttypmod), attnotnull, attidentity,
    attgenerated, atthasdef), ', ' ORDER BY attname),
  string_agg((attnum, attacl, attcollation, attstorage, attstattarget, adbin)::text, ''
    ORDER BY attname)
FROM relations JOIN pg_attribute ON attrelid = oid AND attnum > 0 AND NOT attisdropped
LEFT JOIN pg_attrdef ON (adrelid, adnum) = (attrelid, attnum)
WHERE relkind IN ('r', 'p', 'f', 'c') GROUP BY name
UNION ALL SELECT 'index ' || name, indisunique::text,
  (indkey, indclass, indexprs, indpred, indisclustered)::text
FROM relations JOIN pg_index ON indexrelid = oid WHERE indisvalid OR relkind = 'I'
UNION ALL SELECT format('constraint %s of %s', conname, name), contype::text,
  (c.oid, convalidated, condeferrable, condeferred)::text
FROM pg_constraint c JOIN relations r ON r.oid = conrelid WHERE contype <> 'n' AND conparentid = 0
UNION ALL SELECT format('trigger %s of %s', tgname, name), tgenabled::text, (t.oid, tgfoid)::text
FROM pg_trigger t JOIN relations r ON r.oid = tgrelid WHERE NOT tgisinternal
AND tgname <> '{NAME}' AND NOT EXISTS (
  SELECT FROM pg_depend WHERE classid = 'pg_trigger'::regclass AND objid = t.oid AND deptype = 'P')
UNION ALL SELECT format('policy %s of %s', polname, name), polcmd::text, p::text
FROM pg_policy p JOIN relations r ON r.oid = polrelid
UNION ALL SELECT 'function ' || oid::regprocedure, pg_get_userbyid(proowner), p::text FROM pg_proc p
WHERE pronamespace IN (SELECT oid FROM schemas) AND NOT EXISTS (SELECT FROM pg_depend
  WHERE classid = 'pg_proc'::regclass AND objid = p.oid AND deptype IN ('e', 'i'))
UNION ALL SELECT 'type ' || oid::regtype, concat(typtype, (SELECT string_agg(enumlabel, ', '
    ORDER BY enumsortorder) FROM pg_enum WHERE enumtypid = t.oid)),
  (t, ARRAY(SELECT oid FROM pg_constraint WHERE contypid = t.oid ORDER BY 1))::text FROM pg_type t
WHERE typtype IN ('d', 'e', 'r') AND typnamespace IN (SELECT oid FROM schemas)
  AND ('pg_type'::regclass, oid) NOT IN (TABLE of_extensions)
UNION ALL SELECT 'schema ' || nspname, '', (nspowner, nspacl)::text FROM schemas
WHERE ('pg_namespace'::regclass, oid) NOT IN (TABLE of_extensions)
UNION ALL SELECT 'extension ' || extname, '', extversion FROM pg_extension
UNION ALL SELECT 'event trigger ' || evtname, '', e::text FROM pg_event_trigger e
WHERE ('pg_event_trigger'::regclass, oid) NOT IN (TABLE of_extensions)
UNION ALL SELECT '', '', (ev_class, rulename, ev_enabled, md5(ev_action))::text FROM pg_rewrite
WHERE ev_class IN (SELECT oid FROM relations)
UNION ALL SELECT '', '', s::text FROM pg_sequence s WHERE seqrelid IN (SELECT oid FROM relations)
UNION ALL SELECT '', '', a::text FROM pg_default_acl a
UNION ALL SELECT '', '', description FROM pg_description
WHERE objoid >= 16384 AND classoid <> 'pg_largeobject'::regclass
UNION ALL SELECT '', '', p::text FROM pg_publication p
UNION ALL SELECT '', '', p::text FROM pg_publication_rel p
UNION ALL SELECT '', '', oid::text FROM (
  SELECT oid FROM pg_operator UNION ALL SELECT oid FROM pg_cast
  UNION ALL SELECT oid FROM pg_collation UNION ALL SELECT oid FROM pg_statistic_ext
  UNION ALL SELECT oid FROM pg_ts_config UNION ALL SELECT oid FROM pg_ts_dict
  UNION ALL SELECT oid FROM pg_opclass UNION ALL SELECT oid FROM pg_foreign_server) AS others
WHERE oid >= 16384)
SELECT json_object_agg(name, alike) FILTER (WHERE name <> ''),
  sum(hashtextextended(concat(name, alike, more) COLLATE "C", 0))::text FROM objects"""

_VIEWS = f"""{OWN}
SELECT name, (SELECT rolname::text FROM pg_roles WHERE oid = relowner AND rolcanlogin)
FROM relations WHERE relkind = 'm' AND relispopulated ORDER BY oid"""

_HOLDS = f"""{OWN}
SELECT name FROM relations UNION ALL SELECT 'a large object' FROM pg_largeobject_metadata
UNION ALL SELECT oid::regprocedure::text FROM pg_proc
WHERE pronamespace IN (SELECT oid FROM schemas)
  AND ('pg_proc'::regclass, oid) NOT IN (TABLE of_extensions) LIMIT 1"""


@dataclass(frozen=True, slots=True)
class Table:
    """A table with rows of its own, by its quoted name; `where` selects those that are copied.

    Of its `kind`, replication finds the rows of `keyed` ones by an index. It needs the `whole` row
    of others, also of `keyless` ones, and cannot carry those that are `apart`. Its stored
    `generated` columns are not among its `columns`.
    """

    name: str
    where: str
    columns: list[str]
    size: int
    owned: bool
    readable: bool
    hides_rows: bool
    identity: str
    kind: str
    generated: list[str] = field(default_factory=list)

    @property
    def can_follow(self) -> bool:
        """Whether the login can publish it, and replication can carry it."""
        return self.owned and bool(self.columns) and self.kind != "apart"

    @property
    def needs_identity(self) -> bool:
        """Whether updates would fail once it is published as it is."""
        return self.kind in ("keyless", "whole") and self.identity != "f"


@dataclass(frozen=True, slots=True)
class Schema:
    """`objects` can be compared with another server's; `digest` only with an earlier one."""

    objects: dict[str, str]
    digest: str

    def differences(self, other: Schema) -> list[str]:
        """The objects that one of the two lacks, or that differ."""
        names = sorted(self.objects.keys() | other.objects.keys())
        return [one for one in names if self.objects.get(one) != other.objects.get(one)]


def tables(database: Database) -> list[Table]:
    """All tables with rows."""
    return [Table(*row) for row in database.rows(_TABLES)]


def exposed_code(database: Database, *, subscriber: int = 0) -> list[str]:
    """The objects whose code pg_restore, or a `subscriber` of that version, may run."""
    occasions = database.value(f"SET jit = off; {role_code.EXPOSED}")
    return role_code.exposed(occasions, subscriber=subscriber)


def computes_with_functions(database: Database) -> bool:
    """Whether an index, a generated column or a partition key calls a function of a user's."""
    stored = "SELECT true FROM calls WHERE kind IN ('index', 'column', 'partition') LIMIT 1"
    return bool(database.value(f"SET jit = off; WITH {role_code.CALLS} {stored}"))


def filled_views(database: Database) -> list[str]:
    """The materialized views that are populated, the oldest first."""
    return list(view_logins(database))


def view_logins(database: Database) -> dict[str, str | None]:
    """The owner of each of the `filled_views`; None for one that cannot log in."""
    return dict(database.rows(_VIEWS))


def published(database: Database) -> set[str]:
    """The tables that the import follows."""
    return set(
        database.column(
            "SELECT prrelid::regclass::text FROM pg_publication_rel"
            f" JOIN pg_publication p ON p.oid = prpubid WHERE pubname = '{NAME}'"
        )
    )


def sequences(database: Database) -> list[tuple[str, bool, bool]]:
    """Each sequence, and whether the login may read and set it."""
    return database.rows(_SEQUENCES)


def schema(database: Database) -> Schema:
    """The schema as it is now."""
    return Schema(*database.rows(f"SET jit = off; {_SCHEMA}")[0])


def holds(database: Database) -> str | None:
    """One thing that a user has put into it; None if it is empty."""
    found: str | None = database.value(_HOLDS)
    return found
