"""Take the steps of an undo in the live database, and tell what they are."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Generator, Iterator, Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field

from pgstead.clusters.imports import owners, reactions, rows
from pgstead.clusters.imports.sides import Database, ServerError, literal
from pgstead.clusters.undo import switches
from pgstead.clusters.undo.shapes import run_on, unquoted
from pgstead.clusters.undo.steps import DONE, DUE, Steps

type Row = Mapping[str, str | None]
"""The values of a row as text, by column."""

SAMPLES = 3

_COLLISIONS, _NO_IDENTITY = ("23505", "23P01"), "55000"

_FIELD = re.compile(r'[(,](?:"((?:[^"\\]|""|\\.)*+)"|([^,)]*))', re.DOTALL)
"""A value in the text of a row (record_out in PostgreSQL's rowtypes.c)."""

_TRIGGERS = """
SELECT DISTINCT quote_ident(tgname) FROM pg_trigger WHERE NOT tgisinternal AND tgenabled <> 'D'
  AND tgrelid IN ({table}, {root}::regclass) ORDER BY 1"""

_CONFLICTS = "pg_temp.conflicts"
"""Has only text, so that it depends on none of the database's tables."""

_IS_CONFLICT = f"state NOT IN ('{DUE}', '{DONE}')"


@dataclass(frozen=True, slots=True)
class RowChange:
    """A row `before` and `after` the transaction, and as it is `now`; None where there is none.

    `conflict` says why it stays as it is, if it does.
    """

    table: str
    before: Row | None
    after: Row | None
    now: Row | None
    conflict: str | None


@dataclass(frozen=True, slots=True)
class TableRepair:
    """What an undo does to a table, with all its partitions.

    So many rows are `updated` to their former values of `columns`, `inserted` again, or `deleted`.
    Some are as before `already`. `conflicts` are counted by their reason. `triggers` do not fire.
    """

    table: str
    updated: int
    inserted: int
    deleted: int
    already: int
    conflicts: Mapping[str, int]
    columns: tuple[str, ...]
    triggers: tuple[str, ...]
    samples: tuple[RowChange, ...] = field(repr=False)

    @property
    def written(self) -> int:
        """The number of rows that it changes."""
        return self.updated + self.inserted + self.deleted


def summary(live: Database, tables: Sequence[Steps]) -> tuple[TableRepair, ...]:
    """The steps that were found, by table."""
    roots = dict.fromkeys(steps.shape.root for steps in tables)
    return tuple(_summary(live, [s for s in tables if s.shape.root == root]) for root in roots)


def _summary(live: Database, family: Sequence[Steps]) -> TableRepair:
    due: Counter[str] = Counter()
    others: Counter[str] = Counter()
    columns: list[str] = []
    triggers: list[str] = []
    samples: list[RowChange] = []
    for steps in family:
        shape = steps.shape
        counting = f"SELECT state, verb, count(*) FROM {steps.table} GROUP BY 1, 2 ORDER BY 1"
        for state, verb, count in live.rows(counting):
            (due if state == DUE else others)[verb if state == DUE else state] += count
        columns += _updated_columns(live, steps)
        triggers += live.column(_TRIGGERS.format(table=shape.oid, root=literal(shape.root)))
        for condition in (f"state = '{DUE}'", _IS_CONFLICT):
            samples += _rows(live, [steps], _texts(live, steps, f"{condition} LIMIT {SAMPLES}"))
    written = [sample for sample in samples if not sample.conflict][:SAMPLES]
    staying = [sample for sample in samples if sample.conflict][:SAMPLES]
    return TableRepair(
        family[0].shape.root,
        due["update"],
        due["insert"],
        due["delete"],
        others.pop(DONE, 0),
        dict(others),
        tuple(dict.fromkeys(columns)),
        tuple(dict.fromkeys(triggers)),
        (*written, *staying),
    )


def _updated_columns(live: Database, steps: Steps) -> list[str]:
    asked = f"SELECT DISTINCT changed FROM {steps.table} WHERE state = '{DUE}' AND verb = 'update'"
    numbers = set(live.column(f"SELECT DISTINCT unnest(changed) FROM ({asked}) AS sets"))
    return [one.name for one in steps.shape.columns if one.number in numbers and not one.generated]


def save_conflicts(live: Database, tables: Sequence[Steps]) -> None:
    """Keep all rows that stay as they are in the session, for `saved_conflicts`."""
    live.rows(f"CREATE TABLE {_CONFLICTS} (at int8, state text, old bytea, new bytea, now bytea)")
    for steps in tables:
        live.rows(f"INSERT INTO {_CONFLICTS} {_texts(live, steps, _IS_CONFLICT)}")


def saved_conflicts(live: Database, tables: Sequence[Steps]) -> Generator[RowChange]:
    return _rows(live, tables, f"TABLE {_CONFLICTS}")


def _texts(live: Database, steps: Steps, condition: str) -> str:
    encoding = literal("SQL_ASCII" if live.encoding == "SQL_ASCII" else "UTF8")
    texts = ", ".join(f"convert_to({row}::text, {encoding})" for row in ("old", "new", "present"))
    fields = f"{steps.shape.oid}::int8, nullif(state, '{DUE}'), {texts}"
    return f"SELECT {fields} FROM {steps.table} WHERE {condition}"


def _rows(live: Database, tables: Sequence[Steps], texts: str) -> Generator[RowChange]:
    shapes = {steps.shape.oid: steps.shape for steps in tables}
    names = {oid: [unquoted(name) for name in shape.names] for oid, shape in shapes.items()}
    with (
        live.errors(),
        live.connection.cursor() as cursor,
        cursor.copy(f"COPY ({texts}) TO STDOUT (FORMAT binary)".encode()) as out,
    ):
        out.set_types(["int8", "text", "bytea", "bytea", "bytea"])
        for oid, state, *lines in out.rows():
            before, after, now = (line and _values(names[oid], line) for line in lines)
            yield RowChange(shapes[oid].root, before, after, now, state)


def _values(names: Sequence[str], line: bytes) -> Row:
    found = _FIELD.finditer(bytes(line).decode(errors="backslashreplace"))
    values = (
        match[2] or None if match[1] is None else re.sub(r'["\\](.)', r"\1", match[1])
        for match in found
    )
    return dict(zip(names, values, strict=False))


def write(live: Database, tables: Sequence[Steps]) -> None:
    """Take the steps that are due. Triggers and rules stay quiet; subscribers get the rows."""
    due = f"SELECT EXISTS (SELECT FROM {{}} WHERE state = '{DUE}')"
    tables = [steps for steps in tables if live.value(due.format(steps.table))]
    names = [steps.shape.name for steps in tables]
    live.rows("SET CONSTRAINTS ALL IMMEDIATE")
    with reactions.switched_off(live, switches.triggers_and_rules(live, names)):
        for steps in tables:
            _write_table(live, steps)


def _write_table(live: Database, steps: Steps) -> None:
    """If rows have swapped unique values, those that change one are deleted and inserted."""
    fixed = [column.name for column in steps.shape.columns if column.fixed]
    untried = [fixed, steps.identifying]
    with ExitStack() as aside:
        while True:
            try:
                with live.transaction(), owners.computing(live):
                    statements = list(_statements(live, steps, untried[0]))
                    run_on(live, steps.shape.name, statements, [steps.table, steps.view])
            except ServerError as error:
                if error.code in _COLLISIONS and untried[1:]:
                    del untried[0]
                elif error.code == _NO_IDENTITY and (
                    identity := switches.lacking_identity(live, steps.shape.name)
                ):
                    aside.enter_context(reactions.switched_off(live, identity))
                else:
                    raise
            else:
                return


def _statements(live: Database, steps: Steps, replacing: Sequence[str]) -> Iterator[str]:
    """An update that changes one of the columns `replacing` becomes a delete and an insert."""
    replaces = f"changed && {steps.shape.numbers(replacing)}"

    def parsed(condition: str) -> str | None:
        chosen = f"FROM {steps.table} WHERE state = '{DUE}' AND ({condition})"
        if not live.value(f"SELECT EXISTS (SELECT {chosen})"):
            return None
        return f"WITH parsed AS MATERIALIZED (SELECT place, target AS fields {chosen})"

    if deleted := parsed(f"verb = 'delete' OR verb = 'update' AND {replaces}"):
        yield f"{deleted} DELETE FROM {steps.view} WHERE ctid IN (SELECT place FROM parsed)"
    if updated := parsed(f"verb = 'update' AND NOT {replaces}"):
        columns = [name for name in _updated_columns(live, steps) if name not in replacing]
        yield rows.update_statement(live, steps.view, updated, columns)
    if inserted := parsed(f"verb = 'insert' OR verb = 'update' AND {replaces}"):
        yield rows.insert_statement(live, steps.view, inserted, steps.written)
