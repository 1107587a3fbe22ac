"""Read and write a table with its owner's rights, since that runs code which the owner has chosen.

SET ROLE would not do: the code can undo it. It cannot leave a SECURITY DEFINER function, but it can
leave things behind, such as a cursor or a deferred trigger. So a read is rolled back, and a write
happens while an index is built, where PostgreSQL forbids these.

The table is reached through a view of the login's, whose privileges and BYPASSRLS count.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import asdict, dataclass
from typing import Any
from weakref import WeakKeyDictionary

from pgstead.agent.common.sql import quote_ident
from pgstead.agent.postgres.role_code import CALLS, SHADOWS, search_path
from pgstead.clusters.imports.sides import NAME, Database, ServerError

LINES = f"pg_temp.{NAME}_lines"
"""Takes the text of each row that `replacing` is to write."""

_VIEW, _FUNCTION = f"pg_temp.{NAME}_view", f"pg_temp.{NAME}_function"

# An event trigger would see the view and the function being made, and might write to a table that
# is being compared. Where one would fire, only tables that have code now get them.
_OWNERS = f"""SET jit = off;
WITH {CALLS}, {SHADOWS}, roles AS MATERIALIZED (
  SELECT oid AS id, {search_path("owner.oid", first="0")} AS path,
    pg_has_role(oid, CASE WHEN current_setting('server_version_num')::int >= 160000
      THEN 'SET' ELSE 'MEMBER' END) AS can_become,
    current_setting('is_superuser')::bool
      OR has_database_privilege(oid, current_database(), 'TEMPORARY') AS has_temporary
  FROM pg_roles AS owner WHERE oid IN (SELECT relowner FROM pg_class)),
relations AS (
  SELECT oid, relowner, oid IN (SELECT relation FROM calls)
    OR relispartition AND EXISTS (SELECT FROM calls WHERE kind = 'partition')
    OR EXISTS (SELECT FROM calls WHERE kind IN ('domain', 'range'))
      AND EXISTS (SELECT FROM pg_attribute WHERE attrelid = c.oid AND atttypid >= 16384) AS has_code
  FROM pg_class c WHERE relkind IN ('r', 'S') AND oid >= 16384)
SELECT oid::regclass::text, CASE WHEN can_become THEN relowner::regrole::text
    ELSE 'CURRENT_USER' END, path, has_temporary OR NOT can_become, has_code,
  has_code OR NOT EXISTS (SELECT FROM pg_event_trigger WHERE evtenabled::text IN ('A',
    CASE current_setting('session_replication_role') WHEN 'replica' THEN 'R' ELSE 'O' END))
FROM relations JOIN roles ON id = relowner"""

_READ = f"""
CREATE FUNCTION {_FUNCTION}() RETURNS SETOF {_VIEW} STABLE LANGUAGE sql SECURITY DEFINER
  SET search_path = {{path}} AS 'SELECT * FROM {_VIEW}';
GRANT EXECUTE ON FUNCTION {_FUNCTION} TO PUBLIC;
ALTER FUNCTION {_FUNCTION} OWNER TO {{role}}"""

_WRITE = f"""
CREATE FUNCTION {_FUNCTION}() RETURNS bool LANGUAGE sql SET search_path = {{path}} AS '
  DELETE FROM {_VIEW};
  INSERT INTO {_VIEW} OVERRIDING SYSTEM VALUE
  SELECT (fields).* FROM (SELECT line::{_VIEW} AS fields FROM {LINES} OFFSET 0) AS rows;
  SELECT true';
CREATE FUNCTION {_FUNCTION}(bool) RETURNS bool IMMUTABLE LANGUAGE sql AS 'SELECT {_FUNCTION}()';
GRANT EXECUTE ON FUNCTION {_FUNCTION}(), {_FUNCTION}(bool) TO PUBLIC;
GRANT SELECT ON {LINES} TO PUBLIC;
CREATE TABLE pg_temp.{NAME}_once AS SELECT true AS once;
ALTER TABLE pg_temp.{NAME}_once OWNER TO {{role}};
SET CONSTRAINTS ALL IMMEDIATE;
CREATE INDEX ON pg_temp.{NAME}_once ({_FUNCTION}(once));
DISCARD TEMP"""


@dataclass(frozen=True, slots=True)
class _Owner:
    """As which `role` a relation's code runs: its owner, unless the login cannot become that.

    A role needs the privilege TEMPORARY to be given a temporary object. Unless it `reads`, the
    login does.
    """

    role: str
    path: str
    has_temporary: bool
    has_code: bool
    reads: bool


_known: WeakKeyDictionary[Database, dict[str, _Owner]] = WeakKeyDictionary()


def look_again(database: Database) -> None:
    """Read the owners of all tables and sequences, which are otherwise kept for the session."""
    _known[database] = {name: _Owner(*rest) for name, *rest in database.rows(_OWNERS)}


def _owner(database: Database, relation: str) -> _Owner:
    if relation not in _known.get(database, {}):
        look_again(database)
    if relation not in _known[database]:
        raise ServerError(f"{database.title}: {relation} does not exist")
    return _known[database][relation]


def has_code(database: Database, relation: str) -> bool:
    """Whether writing a row of it calls a user's function."""
    return _owner(database, relation).has_code


def role(database: Database, relation: str) -> str:
    """The role that reads it."""
    return _owner(database, relation).role


@contextmanager
def reading(database: Database, relation: str, query: str) -> Iterator[str]:
    """A query with the same rows, which runs that one as the relation's owner."""
    owner = _owner(database, relation)
    if not owner.reads:
        yield query
        return
    with database.errors(), database.connection.transaction(force_rollback=True):
        database.rows(
            _view(query) + _temporary(database, owner, "GRANT") + _READ.format(**asdict(owner))
        )
        yield f"SELECT * FROM {_FUNCTION}()"


def rows(database: Database, relation: str, query: str) -> list[tuple[Any, ...]]:
    """The rows of a query of that relation, whose columns have different names."""
    with reading(database, relation, query) as as_owner:
        return database.rows(as_owner)


@contextmanager
def replacing(database: Database, relation: str, query: str) -> Iterator[None]:
    """Within a transaction, replace the rows of a query by those that are put into `LINES`."""
    owner = _owner(database, relation)
    database.rows(f"{_view(query)} CREATE TABLE {LINES} (line text)")
    yield
    database.rows(
        f"{_temporary(database, owner, 'GRANT')} {_WRITE.format(**asdict(owner))};"
        f" {_temporary(database, owner, 'REVOKE')}"
    )


def _view(query: str) -> str:
    return f"CREATE VIEW {_VIEW} AS {query}; GRANT SELECT, INSERT, DELETE ON {_VIEW} TO PUBLIC;"


def _temporary(database: Database, owner: _Owner, verb: str) -> str:
    if owner.has_temporary:
        return ""
    name = quote_ident(database.connection.info.dbname)
    whom = f"{'TO' if verb == 'GRANT' else 'FROM'} {owner.role}"
    return f"{verb} TEMPORARY ON DATABASE {name} {whom};"
