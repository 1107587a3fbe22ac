"""Switch off what would react to an undo's rows or refuse them, for its own transaction only.

ALTER TABLE would lock the table against writers, or even readers, until the commit. A catalog's row
that is changed and changed back within one transaction needs no such lock: no other session ever
sees the change. The tables must be locked, in any mode, so that their triggers and rules stay.
"""

from __future__ import annotations

from collections.abc import Sequence

from pgstead.clusters.imports.reactions import Switch
from pgstead.clusters.imports.sides import Database, literal

# PostgreSQL reads a table's triggers and rules again after a change of one of its columns' rows.
_READ_AGAIN = "UPDATE pg_attribute SET attnum = attnum WHERE attname = 'ctid' AND attrelid = %1$s"

_REACTION = literal(f"UPDATE %2$s SET %3$s = %4$L WHERE oid = %5$s; {_READ_AGAIN}")

# A deferrable key is checked by a trigger, which would not fire for a replica.
_REACTIONS = f"""
SELECT '', format({_REACTION}, relation, catalog, field, wanted, id),
  format({_REACTION}, relation, catalog, field, state, id)
FROM (
  SELECT tgrelid, 'pg_trigger', 'tgenabled', oid, tgenabled::text,
    CASE WHEN tgfoid = 'unique_key_recheck'::regproc THEN 'A' ELSE 'D' END FROM pg_trigger
  UNION ALL SELECT ev_class, 'pg_rewrite', 'ev_enabled', oid, ev_enabled::text, 'D' FROM pg_rewrite
) AS reactions (relation, catalog, field, id, state, wanted)
WHERE relation = ANY ({{tables}}::regclass[])
  AND state = ANY (CASE wanted WHEN 'A' THEN ARRAY['O'] ELSE ARRAY['A', 'R'] END)"""

# This lock keeps only VACUUM and ANALYZE away, which write that row in place.
_OF_TABLE = """
SELECT '', format('LOCK ONLY %s IN SHARE UPDATE EXCLUSIVE MODE;'
    ' UPDATE pg_class SET {field} = %L WHERE oid = %s', oid::regclass, {wanted}, oid),
  format('UPDATE pg_class SET {field} = %L WHERE oid = %s', {field}, oid)
FROM pg_class WHERE oid = ANY ({tables}::regclass[]) AND {field} <> {wanted} AND {condition}"""


def triggers_and_rules(live: Database, tables: Sequence[str]) -> list[Switch]:
    """For a session that writes as a replica: none fires, but keys are checked."""
    return [Switch(*row) for row in live.rows(_REACTIONS.format(tables=literal(list(tables))))]


def lacking_identity(live: Database, table: str) -> list[Switch]:
    """A publication takes no UPDATE or DELETE from a table without a replica identity."""
    lacks = "pg_get_replica_identity_index(oid) IS NULL"
    return _of_tables(live, [table], "relreplident", "'f'", lacks)


def forced_row_security(live: Database, tables: Sequence[str], owner: str) -> list[Switch]:
    """Their owner has to see all rows to check a constraint."""
    owns = f"relrowsecurity AND pg_has_role({literal(owner)}, relowner, 'USAGE')"
    return _of_tables(live, tables, "relforcerowsecurity", "false", owns)


def _of_tables(
    live: Database, tables: Sequence[str], field: str, wanted: str, condition: str
) -> list[Switch]:
    names = literal(list(tables))
    asked = _OF_TABLE.format(tables=names, field=field, wanted=wanted, condition=condition)
    return [Switch(*row) for row in live.rows(asked)]
