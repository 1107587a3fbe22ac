"""Note which rows of large tables change, so that the last step of a return reads only those.

Triggers do it, since a slot would need a restart for `wal_level`. They exist only during a return.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace

from pgstead.agent.upgrades import fallback
from pgstead.clusters.imports.catalog import Table
from pgstead.clusters.imports.replication import gently
from pgstead.clusters.imports.sides import NAME, Database, literal

SMALL = 1 << 19
"""Up to so many bytes, a table is read as a whole."""

MOST_KEYS = 1_000_000

# The columns of a table's key, with their types. pgstead's search path has no other operators.
_KEY = f"""
SELECT array_agg(quote_ident(attname) ORDER BY attnum),
  array_agg(format_type(atttypid, atttypmod) ORDER BY attnum)
FROM {fallback.PUBLISHED} JOIN pg_index ON indexrelid = key
JOIN pg_attribute ON attrelid = indrelid AND attnum = ANY (indkey[:indnkeyatts - 1])
WHERE published.oid = {{table}}::regclass AND NOT EXISTS (SELECT FROM pg_opclass
  WHERE oid = ANY (indclass) AND opcnamespace <> 'pg_catalog'::regnamespace)"""

# Keys are noted as `concat` prints them. A cast could be the owner's function, and so could the
# assignment to a column of the key's type once the owner has changed that type.
_NOTING = f"""
CREATE UNLOGGED TABLE {{log}} ({{columns}});
CREATE FUNCTION {{log}}() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER
  SET search_path = pg_catalog, pg_temp SET datestyle = ISO SET intervalstyle = postgres
  SET extra_float_digits = 1 SET lc_monetary = 'C' AS {{body}};
CREATE TRIGGER {NAME} AFTER INSERT OR UPDATE OR DELETE ON {{table}}
  FOR EACH ROW EXECUTE FUNCTION {{log}}();
ALTER TABLE ONLY {{table}} ENABLE ALWAYS TRIGGER {NAME}"""

_BODY = """BEGIN
IF TG_OP <> 'INSERT' THEN INSERT INTO {log} VALUES ({old}); END IF;
IF TG_OP <> 'DELETE' THEN INSERT INTO {log} VALUES ({new}); END IF;
RETURN NULL; END"""

# Differs after TRUNCATE, a rewrite, or any time without the trigger.
_MARK = f"""
SELECT (relfilenode, t.oid, t.xmin)::text FROM pg_class c JOIN pg_trigger t ON tgrelid = c.oid
WHERE c.oid = {{table}}::regclass AND tgname = '{NAME}'"""


@dataclass(frozen=True, slots=True)
class Watched:
    """A table whose changed keys are noted in the table `log`."""

    log: str
    key: list[str]
    types: list[str]
    mark: str


def watch(database: Database, tables: Sequence[Table]) -> dict[str, Watched]:
    """Begin to note changes, of the large tables that have a key."""
    database.rows(f"CREATE SCHEMA {fallback.NAME}")
    found = {}
    for number, table in enumerate(one for one in tables if one.size > SMALL and not one.where):
        ((key, types),) = database.rows(_KEY.format(table=literal(table.name)))
        if key:
            log = f"{fallback.NAME}.changed_{number}"
            old, new = (", ".join(f"concat({row}.{one})" for one in key) for row in ("OLD", "NEW"))
            body = literal(_BODY.format(log=log, old=old, new=new))
            columns = ", ".join(f"{one} text" for one in key)
            noting = _NOTING.format(log=log, columns=columns, table=table.name, body=body)
            gently(database, noting)
            found[table.name] = Watched(log, key, types, _mark(database, table))
    return found


def _mark(database: Database, table: Table) -> str:
    return str(database.value(_MARK.format(table=literal(table.name))))


def narrowed(
    database: Database, tables: Sequence[Table], watched: dict[str, Watched]
) -> Iterator[Table]:
    """The tables, each limited to the rows that may have changed since `watch`."""
    for table in tables:
        one = watched.get(table.name)
        if one is None or one.mark != _mark(database, table):
            yield table
            continue
        keys = database.rows(f"SELECT DISTINCT * FROM {one.log} LIMIT {MOST_KEYS}")
        if len(keys) == MOST_KEYS:
            yield table
        elif keys:
            values = ", ".join(
                f"unnest({literal(list(column))}::text[])::{kind}"
                for column, kind in zip(zip(*keys, strict=True), one.types, strict=True)
            )
            yield replace(table, where=f"WHERE ({', '.join(one.key)}) IN (SELECT {values})")


def unwatch(database: Database) -> None:
    """Undo `watch`, or what an interrupted one has done."""
    asked = f"SELECT tgrelid::regclass::text FROM pg_trigger WHERE tgname = '{NAME}'"
    for table in database.column(asked):
        gently(database, f"DROP TRIGGER {NAME} ON {table}")
    database.rows(f"DROP SCHEMA IF EXISTS {fallback.NAME} CASCADE")
