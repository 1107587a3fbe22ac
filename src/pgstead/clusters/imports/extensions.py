"""What a dump lacks of extensions' objects and of PostgreSQL's own: owners, changes, operators."""

from __future__ import annotations

from pgstead.clusters.imports.catalog import EXTENSION_MEMBERS, OWN
from pgstead.clusters.imports.sides import Database, ServerError

_OWNERS = """
SELECT format('ALTER %s %s OWNER TO %I', kind, identity, rolname)
FROM pg_depend d JOIN pg_shdepend s USING (classid, objid) JOIN pg_roles r ON r.oid = s.refobjid,
  pg_identify_object(classid, objid, 0) AS named (kind)
WHERE d.deptype = 'e' AND s.deptype = 'o' AND NOT rolsuper
  AND dbid = (SELECT oid FROM pg_database WHERE datname = current_database())"""

# Of the objects that a dump leaves out.
_TEXT_SEARCH = f"""
WITH {EXTENSION_MEMBERS}
SELECT 'text search configuration ' || mapcfg::regconfig,
  array_agg((maptokentype, mapdict::regdictionary)::text ORDER BY maptokentype, mapseqno)::text
FROM pg_ts_config_map WHERE mapcfg < 16384 OR ('pg_ts_config'::regclass, mapcfg) IN (TABLE members)
GROUP BY mapcfg
UNION ALL SELECT 'text search dictionary ' || oid::regdictionary, coalesce(dictinitoption, '')
FROM pg_ts_dict WHERE oid < 16384 OR ('pg_ts_dict'::regclass, oid) IN (TABLE members)"""

_IN_CATALOG = """
SELECT pg_describe_object(class, id, 0) FROM (
  SELECT tableoid, oid, pronamespace FROM pg_proc
  UNION ALL SELECT tableoid, oid, oprnamespace FROM pg_operator) AS objects (class, id, schema)
WHERE id >= 16384 AND schema = 'pg_catalog'::regnamespace
  AND NOT EXISTS (SELECT FROM pg_depend WHERE (classid, objid) = (class, id) AND deptype = 'e')"""


# A dump leaves PostgreSQL's own names unqualified, so a schema in which a user has overloaded one
# stays out (CVE-2018-1058).
_OPERATOR_SCHEMAS = f"""
WITH {EXTENSION_MEMBERS}
SELECT DISTINCT nspname::text FROM pg_operator o JOIN pg_namespace n ON n.oid = oprnamespace
WHERE oprname = '=' AND (o.tableoid, o.oid) IN (TABLE members)
  AND nspname ~ '^[a-z_][a-z0-9_]*$' AND nspname <> 'pg_catalog' AND n.oid NOT IN (
    SELECT oprnamespace FROM pg_operator WHERE (tableoid, oid) NOT IN (TABLE members)
    UNION ALL SELECT pronamespace FROM pg_proc
    WHERE oid >= 16384 AND (tableoid, oid) NOT IN (TABLE members)
      AND proname IN (SELECT proname FROM pg_proc WHERE pronamespace = 'pg_catalog'::regnamespace))
ORDER BY 1"""

# How often the expressions of each relation use an operator that is not PostgreSQL's own.
_OPERATORS = rf"""{OWN}
SELECT name, count(*) FROM relations JOIN (
  SELECT ev_class, concat(ev_qual, ev_action) FROM pg_rewrite
  UNION ALL SELECT conrelid, conbin::text FROM pg_constraint
  UNION ALL SELECT indrelid, concat(indexprs, indpred) FROM pg_index WHERE indisvalid
  UNION ALL SELECT adrelid, adbin::text FROM pg_attrdef
  UNION ALL SELECT polrelid, concat(polqual, polwithcheck) FROM pg_policy
  UNION ALL SELECT tgrelid, tgqual::text FROM pg_trigger
) AS expressions (relation, tree) ON relation = oid, regexp_matches(tree, ':opno (\d+)', 'g') AS id
WHERE id[1]::int8 >= 16384 GROUP BY 1"""

_STORES_GROUPS_APART = 18
"""From this version on, a view has an expression that it groups by only once."""


def operator_schemas(source: Database) -> list[str]:
    """The search path of a restore, for USING, CASE, NULLIF and IS DISTINCT FROM.

    They cannot name their operator's schema. Without it, they would compare citext as text.
    """
    return source.column(_OPERATOR_SCHEMAS)


def other_operators(source: Database, copy: Database) -> list[str]:
    """The tables and views whose expressions have got other operators in the copy."""
    theirs, ours = dict(source.rows(_OPERATORS)), dict(copy.rows(_OPERATORS))
    if source.major < _STORES_GROUPS_APART <= copy.major:
        return sorted(theirs.keys() ^ ours.keys())
    return sorted(name for name in theirs | ours if theirs.get(name) != ours.get(name))


def owners(source: Database) -> list[str]:
    """Statements that give extensions' objects their owners, where these are no superusers."""
    return source.column(_OWNERS)


def give_owners(copy: Database, statements: list[str]) -> None:
    """Another version may lack an object, and a column's sequence follows its table."""
    for statement in statements:
        try:
            copy.rows(statement)
        except ServerError as error:
            if error.is_passing:
                raise


def changed(source: Database, copy: Database) -> list[str]:
    """What was altered in the source, or added to its pg_catalog, and is not so in the copy."""
    ours = dict(copy.rows(_TEXT_SEARCH))
    altered = [name for name, text in source.rows(_TEXT_SEARCH) if ours.get(name, text) != text]
    return sorted([*altered, *source.column(_IN_CATALOG)])
