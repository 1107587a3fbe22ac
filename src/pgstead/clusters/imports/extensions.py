"""What a dump lacks of extensions' objects and of PostgreSQL's own: their owners, and changes."""

from __future__ import annotations

from pgstead.clusters.imports.sides import Database, ServerError

_OWNERS = """
SELECT format('ALTER %s %s OWNER TO %I', kind, identity, rolname)
FROM pg_depend d JOIN pg_shdepend s USING (classid, objid) JOIN pg_roles r ON r.oid = s.refobjid,
  pg_identify_object(classid, objid, 0) AS named (kind)
WHERE d.deptype = 'e' AND s.deptype = 'o' AND NOT rolsuper
  AND dbid = (SELECT oid FROM pg_database WHERE datname = current_database())"""

# Of the objects that a dump leaves out.
_TEXT_SEARCH = """
WITH members AS (SELECT classid, objid FROM pg_depend WHERE deptype = 'e')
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
