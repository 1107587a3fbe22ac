"""Set aside what would react to copied rows, or refuse them. All of it is within a transaction."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager
from typing import NamedTuple

from pgstead.clusters.imports.owners import FIRING
from pgstead.clusters.imports.sides import Database, ServerError, literal

_DENIED, _CHECK_VIOLATION, _NO_IDENTITY = "42501", "23514", "55000"

_WHEN = "CASE state WHEN 'A' THEN 'ALWAYS' WHEN 'R' THEN 'REPLICA' END"

_EVENT_TRIGGERS = f"""
SELECT 'event trigger', format('ALTER EVENT TRIGGER %I DISABLE', evtname),
  format('ALTER EVENT TRIGGER %I ENABLE %s', evtname, {_WHEN})
FROM pg_event_trigger, text(evtenabled) AS state
WHERE state IN {FIRING} AND pg_has_role(evtowner, 'USAGE')"""

_FIRING_EVENTS = f"""
SELECT evtname::text FROM pg_event_trigger WHERE evtenabled::text IN {FIRING} ORDER BY 1"""

_COMMENT = """CASE WHEN obj_description(oid, 'pg_constraint') IS NOT NULL THEN
  format('; COMMENT ON CONSTRAINT %I ON %s IS %L', conname,
    CASE contypid WHEN 0 THEN conrelid::regclass::text ELSE 'DOMAIN ' || contypid::regtype END,
    obj_description(oid, 'pg_constraint')) END"""

# A foreign key with a partitioned table cannot be validated later.
_PLAIN = "NOT EXISTS (SELECT FROM pg_partitioned_table WHERE partrelid IN (conrelid, confrelid))"

# The table's owner may run these. `session_replication_role` spares foreign keys.
# Statement triggers stay on another's table: pg_cron's only tells its scheduler of a change.
# Before PostgreSQL 15, a partition's part of a trigger is internal, and cannot be disabled.
_OF_TABLES = f"""
WITH changed AS (SELECT unnest({{tables}}::regclass[]) AS id),
family AS (SELECT id FROM changed UNION SELECT pg_partition_ancestors(id) FROM changed)
SELECT lower(kind), format('ALTER TABLE ONLY %s DISABLE %s %I', id, kind, name),
  format('ALTER TABLE ONLY %s ENABLE %s %s %I', id, {_WHEN}, kind, name)
FROM changed JOIN (
  SELECT tgrelid, 'TRIGGER', tgname, tgenabled::text FROM pg_trigger WHERE NOT tgisinternal
    AND (tgtype & 1 = 1
      OR pg_has_role((SELECT relowner FROM pg_class WHERE oid = tgrelid), 'USAGE'))
  UNION ALL SELECT ev_class, 'RULE', rulename, ev_enabled::text FROM pg_rewrite
) AS reactions (relation, kind, name, state) ON relation = id
WHERE state IN {FIRING} AND id NOT IN (SELECT partrelid FROM pg_partitioned_table)
UNION ALL SELECT 'trigger of partitions',
  format('DROP TRIGGER %I ON %s', tgname, tgrelid::regclass),
  format('%s; COMMENT ON TRIGGER %I ON %s IS %L;', pg_get_triggerdef(oid), tgname,
    tgrelid::regclass, obj_description(oid, 'pg_trigger')) || CASE state WHEN 'O' THEN ''
    ELSE format('ALTER TABLE %s ENABLE %s TRIGGER %I', tgrelid::regclass, {_WHEN}, tgname) END
FROM pg_trigger JOIN pg_partitioned_table ON partrelid = tgrelid, text(tgenabled) AS state
WHERE tgrelid IN (TABLE family) AND NOT tgisinternal AND tgtype & 1 = 1 AND state IN {FIRING}
  AND current_setting('server_version_num')::int < 150000
UNION ALL SELECT 'foreign key',
  format('ALTER TABLE %s DROP CONSTRAINT %I', conrelid::regclass, conname),
  concat(format('ALTER TABLE IF EXISTS %s ADD CONSTRAINT %I ', conrelid::regclass, conname),
    pg_get_constraintdef(oid), CASE WHEN convalidated AND {_PLAIN} THEN ' NOT VALID' END,
    {_COMMENT})
FROM pg_constraint WHERE contype = 'f' AND conparentid = 0
  AND (conrelid IN (TABLE family) OR confrelid IN (TABLE family))
  AND (current_setting('session_replication_role') <> 'replica'
    OR {{detaching}} AND confrelid IN (TABLE family))
  AND pg_has_role((SELECT relowner FROM pg_class WHERE oid = conrelid), 'USAGE')
  AND has_any_column_privilege(confrelid, 'REFERENCES')"""

_VALIDATIONS = f"""
SELECT format('ALTER TABLE %s VALIDATE CONSTRAINT %I', conrelid::regclass, conname)
FROM pg_constraint WHERE contype = 'f' AND conparentid = 0 AND {_PLAIN}"""

# An error names the table or the domain that was written, and the check may be an inherited one.
# After ALTER DOMAIN ... DROP CONSTRAINT, PostgreSQL refuses DDL in a savepoint ("unprocessed inval
# messages") until some statement has written; the large object is there for that.
_CHECK = f"""
WITH RECURSIVE tables (id) AS (SELECT {{table}}::regclass::oid WHERE {{domain}} IS NULL
  UNION SELECT inhparent FROM pg_inherits JOIN tables ON inhrelid = id),
domains (id) AS (SELECT t.oid FROM pg_type t JOIN pg_namespace n ON n.oid = typnamespace
    WHERE nspname = {{schema}} AND typname = {{domain}}
  UNION SELECT typbasetype FROM pg_type JOIN domains ON oid = id WHERE typbasetype <> 0)
SELECT CASE WHEN convalidated THEN format('check %s of %s', conname, name) ELSE '' END,
  format('ALTER %s DROP CONSTRAINT %I', name, conname)
    || CASE contypid WHEN 0 THEN '' ELSE '; SELECT lo_unlink(lo_create(0))' END,
  concat(format('ALTER %s ADD CONSTRAINT %I ', name, conname), pg_get_constraintdef(oid),
    CASE WHEN convalidated THEN ' NOT VALID' END, {_COMMENT})
FROM pg_constraint, coalesce('domain ' || nullif(contypid, 0)::regtype,
  'table ' || conrelid::regclass) AS name
WHERE contype = 'c' AND conname = {{constraint}} AND coninhcount = 0
  AND (conrelid IN (TABLE tables) OR contypid IN (TABLE domains))"""

_IDENTITY = """
SELECT '', format('ALTER TABLE ONLY %s REPLICA IDENTITY FULL', oid::regclass),
  format('ALTER TABLE ONLY %s REPLICA IDENTITY %s', oid::regclass,
    CASE relreplident WHEN 'd' THEN 'DEFAULT' ELSE 'NOTHING' END)
FROM pg_class WHERE oid = {table}::regclass AND relreplident <> 'f'
  AND pg_get_replica_identity_index(oid) IS NULL"""


class Switch(NamedTuple):
    """The statement that switches something `off`, and the one that brings it back."""

    what: str
    off: str
    on: str


def _switches(database: Database, query: str) -> list[Switch]:
    return [Switch(*row) for row in database.rows(query)]


@contextmanager
def switched_off(database: Database, switches: Sequence[Switch]) -> Iterator[None]:
    """After an error, the transaction's rollback brings them back."""
    for one in switches:
        database.rows(one.off)
    yield
    for one in switches:
        database.rows(one.on)


@contextmanager
def unseen(database: Database) -> Iterator[list[str]]:
    """Keep triggers from firing, as far as the login may; gives the event triggers that still do.

    Managed services let their logins set `session_replication_role`, and own event triggers.
    """
    try:
        with database.transaction():
            database.rows("SET LOCAL session_replication_role = replica")
    except ServerError as error:
        if error.code != _DENIED:
            raise
    with switched_off(database, _switches(database, _EVENT_TRIGGERS)):
        yield database.column(_FIRING_EVENTS)


def of_tables(database: Database, names: Collection[str], *, detaching: bool) -> list[Switch]:
    """Their triggers, rules and foreign keys; the keys come back in need of `validations`.

    `detaching` a partition checks the foreign keys that point to it in any case.
    """
    if not names:
        return []
    return _switches(database, _OF_TABLES.format(tables=literal(list(names)), detaching=detaching))


def validations(database: Database, *, valid: bool) -> list[str]:
    """Statements that validate the foreign keys which are `valid` now, or else the others."""
    return database.column(f"{_VALIDATIONS} AND convalidated = {valid} ORDER BY 1")


def behind(database: Database, table: str, error: ServerError) -> list[Switch]:
    """What has refused a row of that table with this error, if it can be set aside.

    That is a check, which is named in `what` if it was valid and cannot be so again. Or it is a
    publication, which takes no UPDATE or DELETE from a table without a replica identity.
    """
    if error.code == _NO_IDENTITY:
        return _switches(database, _IDENTITY.format(table=literal(table)))
    if error.code != _CHECK_VIOLATION:
        return []
    schema, domain, constraint = map(literal, error.subject)
    asked = _CHECK.format(table=literal(table), schema=schema, domain=domain, constraint=constraint)
    return _switches(database, asked)
