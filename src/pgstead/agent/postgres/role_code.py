"""Where a database has code that an ordinary role controls. Only catalogs are read.

PostgreSQL runs a table's expressions as whoever writes a row. Merely planning a query runs the
constant parts of its indexes and statistics objects, so even EXPLAIN is not safe for a superuser.
"""
# ruff: noqa: S608 - the queries are made of constants

from __future__ import annotations

from collections.abc import Iterable, Mapping

PLANNING = {"constraint_exclusion": "partition"}
"""For sessions that validate foreign keys: a database's owner could have them plan with checks."""

# An expression counts if it calls a user's function, or one of PostgreSQL's that changes something
# or runs a query. `relation` is 0 where it belongs to a type or to the database.
CALLS = r"""
expressions (kind, name, relation, owner, tree) AS (
  SELECT kind, concat(kind, ' ', name, ' of ', c.oid::regclass), c.oid, relowner, tree
  FROM pg_class c JOIN (
    SELECT 'index', quote_ident(relname), indrelid, concat(indexprs, indpred)
    FROM pg_index JOIN pg_class ON oid = indexrelid WHERE num_nonnulls(indexprs, indpred) > 0
    UNION ALL SELECT 'statistics', quote_ident(stxname), stxrelid, to_jsonb(s) ->> 'stxexprs'
    FROM pg_statistic_ext s
    UNION ALL SELECT 'check', quote_ident(conname), conrelid, conbin::text
    FROM pg_constraint WHERE conbin IS NOT NULL
    UNION ALL SELECT 'column', quote_ident(attname), adrelid, adbin::text FROM pg_attrdef
    JOIN pg_attribute ON (attrelid, attnum) = (adrelid, adnum) WHERE attgenerated <> ''
    UNION ALL SELECT 'partition', 'key', partrelid, partexprs::text FROM pg_partitioned_table
  ) AS of_tables (kind, name, relation, tree) ON relation = c.oid WHERE relpersistence <> 't'
  UNION ALL SELECT 'domain', 'domain ' || t.oid::regtype, 0, typowner, conbin::text
  FROM pg_constraint JOIN pg_type t ON t.oid = contypid
  UNION ALL SELECT kind, concat(kind, ' ', name), 0, 10, ':funcid ' || function FROM (
    SELECT 'range', rngtypid::regtype::text, rngsubdiff::oid FROM pg_range
    UNION ALL SELECT 'cast', concat(castsource::regtype, ' to ', casttarget::regtype), castfunc
    FROM pg_cast WHERE castcontext = 'i'
    UNION ALL SELECT 'event trigger', quote_ident(evtname), evtfoid FROM pg_event_trigger
  ) AS others (kind, name, function) WHERE function >= 16384),
calls AS MATERIALIZED (
  SELECT kind, name, relation, CASE WHEN NOT rolsuper THEN proowner
    WHEN has_effects THEN owner END AS role
  FROM expressions, regexp_matches(tree, ':(?:op)?funcid (\d+)', 'g') AS id, pg_proc p, pg_roles r,
    LATERAL (SELECT provolatile = 'v' OR proname ~ '_to_xml') AS effects (has_effects)
  WHERE p.oid = id[1]::oid AND r.oid = proowner AND (p.oid >= 16384 OR has_effects))"""

# A restore plans a query to validate each foreign key, and compares a partition's indexes and
# checks with its parent's. A subscription looks through the indexes of a table without a key before
# it becomes the table's owner, which it does since PostgreSQL 16.
EXPOSED = f"""
WITH {CALLS}, occasions AS (
  SELECT DISTINCT format('%s (role %s)', name, role::regrole) AS name, CASE
    WHEN kind NOT IN ('index', 'statistics', 'check') OR relispartition OR relkind = 'p'
      THEN 'restore'
    WHEN kind = 'check' OR relkind <> 'r' THEN NULL
    WHEN relation IN (SELECT unnest(ARRAY[conrelid, confrelid]) FROM pg_constraint
      WHERE contype = 'f') THEN 'restore'
    WHEN kind = 'statistics' THEN NULL
    WHEN relreplident = 'd' AND EXISTS (SELECT FROM pg_index
      WHERE indrelid = relation AND indisprimary AND indimmediate) THEN 'subscription_before_16'
    ELSE 'subscription' END AS occasion
  FROM calls JOIN pg_roles r ON r.oid = role LEFT JOIN pg_class c ON c.oid = relation
  WHERE NOT rolsuper)
SELECT coalesce(json_object_agg(name, occasion ORDER BY name), json_build_object())
FROM occasions WHERE occasion IS NOT NULL"""
"""The objects whose code PostgreSQL's own tools may run as their login, each with the occasion."""

_APPLIES_AS_OWNER = 16

# A function or an operator that fits the arguments better is taken from any schema of the path.
# Languages up to 13 are `internal` and C.
SHADOWS = """
shadows AS MATERIALIZED (
  SELECT DISTINCT schema, owner FROM (
    SELECT proname, pronamespace, proowner FROM pg_proc p WHERE oid >= 16384
      AND EXISTS (SELECT FROM pg_proc WHERE proname = p.proname AND proowner <> p.proowner
        AND (oid < 16384 OR pronamespace = p.pronamespace OR prolang = 13))
    UNION ALL SELECT oprname, oprnamespace, oprowner FROM pg_operator WHERE oid >= 16384
  ) AS overloads (name, schema, owner) JOIN pg_roles r ON r.oid = owner
  WHERE NOT rolsuper AND EXISTS (SELECT FROM pg_proc WHERE oid >= 16384 AND proowner <> owner
    AND prolang > 13 AND strpos(lower(prosrc), lower(name)) > 0))"""
"""Schemas in which a role has overloaded a name that another role's function mentions."""


def search_path(role: str, first: str) -> str:
    """SQL for a path in which functions find what they call without a schema; it needs `SHADOWS`.

    The arguments are expressions: for the role that runs them, and for the schema to begin with.
    Schemas are left out through which another role would get that one's rights.
    """
    return f"""(SELECT concat_ws(', ', 'pg_catalog', string_agg(name, ', '), 'pg_temp') FROM (
  SELECT quote_ident(nspname) AS name FROM pg_namespace n
  WHERE nspname !~ '^pg_' AND n.oid NOT IN (SELECT schema FROM shadows
    WHERE NOT pg_has_role(shadows.owner, {role}, 'USAGE'))
  ORDER BY n.oid <> {first}, nspname <> 'public', n.oid LIMIT 100) AS schemas)"""


def exposed(occasions: Mapping[str, str], *, subscriber: int = 0) -> list[str]:
    """Those of `EXPOSED` that a restore reaches, or else a `subscriber` of that major version."""
    reached = {"restore"}
    if subscriber:
        reached.add("subscription")
    if 0 < subscriber < _APPLIES_AS_OWNER:
        reached.add("subscription_before_16")
    return [name for name, occasion in occasions.items() if occasion in reached]


def warning(actor: str, objects: Iterable[str], login: str = "a superuser") -> str:
    """A sentence for the user, who has to trust those roles or else to drop the objects."""
    return (
        f"{actor} may run code of these objects as {login}, so go on only if you trust their"
        f" roles: {', '.join(objects)}"
    )
