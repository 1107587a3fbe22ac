"""Reads every table and B-tree index of a throwaway copy, and runs no code of any role.

The session is a superuser's, so:

- Rows are counted with COPY. To plan a query, PostgreSQL would evaluate the constant parts of the
  table's indexes and statistics as the session's user.
- The copy loses its event triggers, and the settings of its roles and databases.
- amcheck is installed anew in pg_catalog, where no role can overload its functions.
- An index is compared with its table only if that needs no function but those written in C. amcheck
  would run others as the table's owner (since 13.7 and 14.3), who need not be theirs, and without
  the search path that they were written for.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from pgstead.agent.backups.recovery import HandStarted
from pgstead.agent.backups.server import Failure
from pgstead.agent.backups.watch import with_time_left
from pgstead.agent.common.pgdata import data_version
from pgstead.agent.common.process import reason_of
from pgstead.agent.common.units import printable
from pgstead.agent.postgres.collations import differences_query

_OPEN_DATABASES = """
DELETE FROM pg_db_role_setting;
UPDATE pg_database SET datallowconn = true WHERE NOT datallowconn AND datname <> 'template0';
"""

# A prepared transaction would hold its locks for ever.
_PREPARE_DATABASE = """
SELECT format('ROLLBACK PREPARED %L', gid) FROM pg_prepared_xacts
WHERE database = current_database() \\gexec
UPDATE pg_event_trigger SET evtenabled = 'D';
DROP EXTENSION IF EXISTS amcheck CASCADE;
CREATE EXTENSION amcheck SCHEMA pg_catalog;
"""

# An operator brings its negator along, and a type its domains' constraints.
_CODE_OF_INDEX = """
SELECT min(pg_describe_object(refclassid, refobjid, 0)) FROM pg_depend
LEFT JOIN pg_operator op ON refclassid = 'pg_operator'::regclass AND op.oid = refobjid
LEFT JOIN pg_authid op_owner ON op_owner.oid = oprowner
LEFT JOIN pg_proc
  ON pg_proc.oid = CASE refclassid WHEN 'pg_proc'::regclass THEN refobjid ELSE oprcode::oid END
LEFT JOIN pg_language ON pg_language.oid = prolang
LEFT JOIN pg_type named ON refclassid = 'pg_type'::regclass AND named.oid = refobjid
LEFT JOIN pg_type element ON element.oid = coalesce(nullif(named.typelem, 0), named.oid)
WHERE classid = 'pg_class'::regclass AND objid = indexrelid
  AND (lanname NOT IN ('internal', 'c') OR NOT rolsuper OR element.typtype NOT IN ('b', 'e'))"""

_RELATIONS = f"""
SELECT json_build_object(
  'oid', c.oid, 'name', coalesce(toasted.oid, c.oid)::regclass::text, 'method', amname,
  'bytes', pg_relation_size(c.oid), 'code', ({_CODE_OF_INDEX}),
  'counted', c.relkind = 'r'
    AND c.relnamespace::regnamespace::text NOT IN ('pg_catalog', 'information_schema'),
  'column', (SELECT quote_ident(attname) FROM pg_attribute
    WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped AND attgenerated = ''
    ORDER BY attlen < 0, attnum LIMIT 1))
FROM pg_class c JOIN pg_am ON pg_am.oid = c.relam
LEFT JOIN pg_class toasted ON toasted.reltoastrelid = c.oid
LEFT JOIN pg_index ON indexrelid = c.oid
WHERE c.relpersistence <> 't' AND (NOT c.relisshared OR current_database() = 'postgres')
  AND (c.relkind IN ('r', 'm', 't') OR c.relkind = 'i' AND indisvalid AND indisready)"""

_COLLATED_OTHERWISE = """
SELECT to_regclass(format('%I.%I', index ->> 'schema', index ->> 'name'))::oid
FROM ({}) answer, json_array_elements(to_json(differing)) AS changed,
  json_array_elements(changed -> 'indexes') AS index"""

_OUTCOME = "SELECT json_build_array({}, :'SQLSTATE', :ROW_COUNT, :'LAST_ERROR_MESSAGE');"

_CORRUPT = ("XX001", "XX002")
"""The SQLSTATEs data_corrupted and index_corrupted."""

_LOST_FILE = re.compile(
    r'could not (open file "(base|global|pg_tblspc)/.*No such file|access status of transaction)'
)

_FIRST_WITH_VERIFY_HEAPAM = 14

_BYTES_OF_A_SCRIPT = 1 << 30
"""Progress is known after each script."""


@dataclass
class TableFindings:
    """Names are DATABASE.SCHEMA.NAME. Those that were `not_checked` in full have the reason.

    The databases that are `done` were checked in an earlier copy.
    """

    databases: int = 0
    tables: int = 0
    rows: int = 0
    damaged: set[str] = field(default_factory=set)
    not_checked: dict[str, str] = field(default_factory=dict)
    done: set[str] = field(default_factory=set)


class _Step(NamedTuple):
    """A statement that reads so many bytes. Its rows are `counted`, or `faults`, or neither."""

    name: str
    size: int
    statement: str
    rows_are: str = ""


def check_tables(postgres: HandStarted, findings: TableFindings) -> list[str]:
    """Add to the findings, and return the databases that were read.

    Raises `Failure` if a database cannot be read at all.
    """
    postgres.sql(_OPEN_DATABASES)
    templates = postgres.databases("datistemplate")
    major = data_version(postgres.data)
    has_heap_check = major >= _FIRST_WITH_VERIFY_HEAPAM
    steps: dict[str, list[_Step]] = {}
    for database in (name for name in postgres.databases() if name not in findings.done):
        postgres.sql(_PREPARE_DATABASE, database)
        findings.databases += database not in templates
        steps[database] = []
        unsorted = postgres.column(_COLLATED_OTHERWISE.format(differences_query(major)), database)
        for relation in postgres.column(_RELATIONS, database):
            name = printable(f"{database}.{relation['name']}")
            if relation["counted"] and database not in templates:
                findings.tables += 1
                steps[database].append(_counting(name, relation))
            if relation["method"] == "heap" and has_heap_check:
                options = f"'{relation['oid']}', on_error_stop => true, check_toast => true"
                statement = f"SELECT FROM verify_heapam({options})"
                steps[database].append(_Step(name, relation["bytes"], statement, "faults"))
            if relation["oid"] in unsorted:  # amcheck would take its order for corruption
                findings.not_checked[name] = "its collation has changed, so it needs a reindex"
            elif relation["method"] == "btree":
                statement = f"SELECT bt_index_check('{relation['oid']}', {not relation['code']})"
                steps[database].append(_Step(name, relation["bytes"], statement))
                if code := relation["code"]:
                    reason = f"comparing it with its table would run {printable(code)}"
                    findings.not_checked[name] = reason
    total = sum(step.size for own in steps.values() for step in own)
    progress, done = with_time_left("checking tables and indexes", total), 0
    for database, own in steps.items():
        for script in _scripts(own):
            _run_steps(postgres, database, script, progress(done), findings)
            done += sum(step.size for step in script)
    return list(steps)


def _counting(name: str, table: Mapping[str, Any]) -> _Step:
    columns = f"({table['column']})" if table["column"] else ""
    return _Step(name, table["bytes"], f"COPY {table['name']} {columns} TO '/dev/null'", "counted")


def _scripts(steps: Sequence[_Step]) -> Iterator[Sequence[_Step]]:
    first = size = 0
    for count, step in enumerate(steps, 1):
        size += step.size
        if size >= _BYTES_OF_A_SCRIPT or count == len(steps):
            yield steps[first:count]
            first, size = count, 0


def _run_steps(
    postgres: HandStarted,
    database: str,
    steps: Sequence[_Step],
    doing: str,
    findings: TableFindings,
) -> None:
    """Each outcome is a line of JSON, since names and messages may hold anything."""
    script = "".join(f"{step.statement};\n{_OUTCOME.format(at)}\n" for at, step in enumerate(steps))
    done = postgres.client(["psql", "-XqAtw"], doing, database=database, stdin=script)
    outcomes = [json.loads(line) for line in done.stdout.split("\n") if line]
    for at, state, rows, message in outcomes:
        step, failed = steps[at], state != "00000"
        if state in _CORRUPT or (failed and _LOST_FILE.match(message)):
            findings.damaged.add(step.name)
        elif failed:
            findings.not_checked[step.name] = printable(message)
        elif step.rows_are == "counted":
            findings.rows += rows
        elif step.rows_are == "faults" and rows:
            findings.damaged.add(step.name)
    if len(outcomes) < len(steps):
        raise Failure(printable(f"the database {database} cannot be read: {reason_of(done)}"))
