"""What is to be done with each row that a transaction has changed, by what the row is now.

All of it is within a transaction in the live database. A step has a `verb`, and is `due`, `done` if
the row is as before already, or else a conflict whose state gives the reason.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

from pgstead.clusters.imports.rows import row_text
from pgstead.clusters.imports.sides import Database
from pgstead.clusters.undo.shapes import Shape, Unique, compare, run_on

DUE, DONE = "due", "done"
CHANGED_AGAIN, DELETED_SINCE = "changed again since", "deleted since"

_CREATE = """
CREATE VIEW {row} AS SELECT * FROM ONLY {table};
CREATE TABLE {steps} (verb text, state text, place tid, version xid, changed int2[], link text,
  is_strict bool, old {row}, new {row}, present {row}, target {row})"""

_PARSED = """
SELECT writer, is_strict, link, convert_from(old, getdatabaseencoding())::{row} AS old,
  convert_from(new, getdatabaseencoding())::{row} AS new,
  CASE WHEN old IS NULL THEN 'delete' WHEN new IS NULL THEN 'insert' ELSE 'update' END AS verb
FROM {changes}"""

_FIND = """
WITH parsed AS MATERIALIZED ({parsed}),
changes AS MATERIALIZED (
  SELECT *, CASE verb WHEN 'update' THEN {changed} ELSE {every} END AS changed FROM parsed)
INSERT INTO {steps} SELECT verb, state, place, version, changed, link, is_strict, old, new, present,
  CASE verb WHEN 'insert' THEN old WHEN 'update' THEN {merged} END FROM ({judged}) AS judged"""

# Another row may have got the place of one that is gone.
_LOCK = f"""
WITH held AS MATERIALIZED (SELECT ctid AS place, xmin AS version FROM {{view}} there WHERE ctid IN (
  SELECT place FROM {{steps}} WHERE state = '{DUE}' AND {{chosen}}) FOR {{mode}} OF there)
UPDATE {{steps}} step SET state = '{{state}}' WHERE state = '{DUE}' AND {{chosen}}
  AND place IS NOT NULL
  AND NOT EXISTS (SELECT FROM held WHERE place = step.place AND version = step.version)"""

_STALE = "stale"

# A column that has its former value again is no conflict. A row that has taken another's key must
# be wholly as it was left: a second run would otherwise take the other row for it.
_BY_KEY = f"""
SELECT changes.*, now.place, version, coalesce(now.present, back.present) AS present, CASE
  WHEN now.place IS NOT NULL AND NOT is_strict AND verb = 'update' AND {{is_reverted}} THEN '{DONE}'
  WHEN now.place IS NOT NULL AND CASE WHEN is_strict OR verb = 'delete' THEN {{is_whole}}
    ELSE {{is_untouched}} END THEN '{DUE}'
  WHEN now.place IS NOT NULL AND {{overwrite}} AND NOT is_strict THEN '{DUE}'
  WHEN back.place IS NOT NULL AND (is_strict OR now.place IS NULL)
    AND CASE WHEN is_strict THEN {{is_whole_back}} ELSE {{is_back}} END THEN '{DONE}'
  WHEN verb = 'insert' THEN '{DUE}'
  WHEN now.place IS NOT NULL THEN '{CHANGED_AGAIN}'
  WHEN verb = 'delete' THEN '{DONE}' ELSE '{DELETED_SINCE}' END AS state
FROM changes
LEFT JOIN LATERAL (SELECT ctid AS place, xmin AS version, {{present}} AS present FROM {{view}} there
  WHERE {{new_key}} {{lock}}) AS now ON true
LEFT JOIN LATERAL (SELECT ctid AS place, {{present}} AS present FROM {{view}} there
  WHERE changes.changed && {{key}} AND {{old_key}} LIMIT 1) AS back ON true"""

# Without a key, a row is known by its text and by who wrote it. The xmin of a row never changes.
# After an earlier undo, equal rows that were written since count as its work.
_BY_TEXT = f"""
WITH numbered AS (SELECT *, new::text COLLATE "C" AS line, old::text COLLATE "C" AS former,
    row_number() OVER (PARTITION BY new::text COLLATE "C", writer ORDER BY cardinality(changed))
      AS twin,
    row_number() OVER (PARTITION BY old::text COLLATE "C", verb ORDER BY cardinality(changed) DESC)
      AS former_twin FROM changes),
now AS (SELECT *, row_number() OVER (PARTITION BY line, writer) AS twin FROM (
  SELECT ctid AS place, xmin AS version, xmin::text AS writer, {{line}} AS line,
    {{present}} AS present
  FROM {{view}} there WHERE xmin::text IN (SELECT writer FROM changes)) AS written),
back AS (SELECT {{line}} AS former, count(*) FROM {{view}} there
  WHERE {{is_repeat}} AND {{is_later}} GROUP BY 1)
SELECT numbered.*, place, version, present, CASE WHEN place IS NOT NULL THEN '{DUE}'
  WHEN former_twin <= back.count THEN '{DONE}'
  WHEN verb = 'insert' THEN '{DUE}' ELSE '{CHANGED_AGAIN}' END AS state
FROM numbered LEFT JOIN now USING (line, writer, twin) LEFT JOIN back USING (former)
WHERE verb <> 'update' OR cardinality(changed) > 0"""


@dataclass(frozen=True, slots=True)
class Rules:
    """How later changes are treated. Every id from `horizon` on belongs to a later transaction.

    With `lock`, nobody else can delete a row any more that was found for a foreign key. After an
    `earlier` undo of the same transaction, only one that may `overwrite` writes anything.
    """

    horizon: int
    earlier: int | None
    overwrite: bool
    lock: bool

    @property
    def is_later(self) -> str:
        """A condition for the rows of the view `there`; one that is newer than this run is, too."""
        return f"age(there.xmin) BETWEEN -100000000 AND age('{self.horizon}'::xid)"


@dataclass(frozen=True, slots=True)
class Steps:
    """The steps of one live table, whose rows are found by its `key` if it has one.

    An update's change of the `kept` columns is neither compared nor taken back.
    """

    shape: Shape
    key: Unique | None
    kept: tuple[str, ...] = ()

    @property
    def changes(self) -> str:
        """The session's table with what the copy has sent."""
        return f"pg_temp.changes_{self.shape.oid}"

    @property
    def table(self) -> str:
        """The transaction's table of steps.

        A row was `old`, became `new`, is `present` at a `place` in a `version`, and is to become
        `target`. `changed` are the numbers of the columns that this changes.
        """
        return f"pg_temp.steps_{self.shape.oid}"

    @property
    def row(self) -> str:
        """The transaction's type for its rows."""
        return f"pg_temp.row_{self.shape.oid}"

    @property
    def view(self) -> str:
        return view_of(self.shape.oid)

    @property
    def written(self) -> list[str]:
        """The columns that a statement can give a value."""
        return [column.name for column in self.shape.columns if not column.generated]

    @property
    def identifying(self) -> list[str]:
        """The columns whose change may take a delete and an insert, or break a foreign key."""
        fixed = [column.name for column in self.shape.columns if column.fixed]
        return [*fixed, *(name for unique in self.shape.uniques for name in unique.columns)]

    def changing(self, columns: Iterable[str]) -> str:
        """A condition for the steps that are due, and change one of these columns."""
        return f"state = '{DUE}' AND changed && {self.shape.numbers(columns)}"

    def keeps(self, columns: Iterable[str]) -> str:
        """A condition for the rows of the view `there` that keep their values of these columns."""
        changing = self.changing(columns)
        return f"NOT EXISTS (SELECT FROM {self.table} WHERE place = there.ctid AND {changing})"


def view_of(table: int) -> str:
    """The transaction's view of a live table, through which its owner has pgstead's privileges."""
    return f"pg_temp.view_{table}"


def create_view(live: Database, table: int, name: str) -> None:
    live.rows(f"CREATE OR REPLACE VIEW {view_of(table)} AS SELECT ctid, xmin, * FROM ONLY {name}")


def find_steps(live: Database, steps: Steps, rules: Rules) -> None:
    """Fill the table of steps."""
    shape = steps.shape
    create_view(live, shape.oid, shape.name)
    live.rows(_CREATE.format(row=steps.row, table=shape.name, steps=steps.table))
    parsed = _PARSED.format(row=steps.row, changes=steps.changes)
    _run(live, steps, [_finding(steps, rules, parsed, lock="")])
    live.rows(
        f"CREATE INDEX ON {steps.table} (place); ANALYZE {steps.table} (verb, state, changed)"
    )


def lock_steps(live: Database, steps: Steps, rules: Rules) -> None:
    """Lock the rows that are to be written, and look again at those that have changed meanwhile.

    Others can still refer to a row that keeps its keys, as they can during an UPDATE.
    """
    loses_key = f"(verb = 'delete' OR changed && {steps.shape.numbers(steps.identifying)})"
    words = {"view": steps.view, "steps": steps.table}
    statements = [
        _LOCK.format(
            **words, chosen=chosen, mode=mode, state=_STALE if steps.key else CHANGED_AGAIN
        )
        for chosen, mode in ((loses_key, "UPDATE"), (f"NOT {loses_key}", "NO KEY UPDATE"))
    ]
    if steps.key:
        stale = f"DELETE FROM {steps.table} WHERE state = '{_STALE}'"
        stale += " RETURNING is_strict, link, old, new, verb"
        statements.append(_finding(steps, rules, stale, lock="FOR UPDATE OF there"))
    _run(live, steps, statements)


def _run(live: Database, steps: Steps, statements: list[str]) -> None:
    used, has_code = [steps.changes, steps.view, steps.table], steps.key and steps.key.user_types
    run_on(live, steps.shape.name, statements, used, has_code=bool(has_code))


def _finding(steps: Steps, rules: Rules, parsed: str, *, lock: str) -> str:
    """A statement that adds a step for each row of that one."""
    shape, row = steps.shape, steps.row
    fields = [f"there.{name}" for name in shape.names]
    words: dict[str, object] = {
        "view": steps.view,
        "present": f"ROW({', '.join(fields)})::{row}",
        "lock": lock,
    }
    if steps.key:
        judged = _BY_KEY.format(
            **words, **_comparisons(steps, steps.key), overwrite=rules.overwrite
        )
    else:
        words |= {"is_repeat": rules.earlier is not None, "is_later": rules.is_later}
        judged = _BY_TEXT.format(**words, line=row_text(fields))
    differing = (
        f"CASE WHEN NOT {_same('old', 'new', [column.name])} THEN {column.number} END"
        for column in shape.columns
        if column.name not in steps.kept
    )
    merged = (
        f"CASE WHEN {number} = ANY (changed) THEN (old).{name} ELSE (present).{name} END"
        for name, number, *_ in shape.columns
    )
    return _FIND.format(
        parsed=parsed,
        changed=f"array_remove(ARRAY[{', '.join(differing)}]::int2[], NULL)",
        every=shape.numbers(shape.names),
        steps=steps.table,
        merged=f"ROW({', '.join(merged)})::{row}",
        judged=judged,
    )


def leave_due_steps(live: Database, steps: Steps, earlier: int) -> None:
    """What is due after an earlier undo has been changed since, or was a conflict then.

    Kept columns end such a conflict, in a row that nobody has written since.
    """
    reason = f"undone before by transaction {earlier}; only --overwrite repeats that"
    is_freed = f"verb = 'update' AND age(version) > age('{earlier}'::xid)"
    left = f"state = '{DUE}' AND NOT ({is_freed if steps.kept else 'false'})"
    live.rows(f"UPDATE {steps.table} SET state = '{reason}' WHERE {left}")


def _same(row: str, other: str, columns: Iterable[str]) -> str:
    """Not every type can be compared, and some take different values for equal."""
    names = list(columns)
    texts = (row_text(f"({side}).{name}" for name in names) for side in (row, other))
    return f"({' = '.join(texts)})"


def _comparisons(steps: Steps, key: Unique) -> dict[str, str]:
    """The conditions of `_BY_KEY`."""
    columns = [column for column in steps.shape.columns if not column.generated]

    def in_changed_columns(present: str, *sides: str) -> str:
        each = (
            f"({column.number} <> ALL (changed)"
            + "".join(f" OR {_same(present, side, [column.name])}" for side in sides)
            + ")"
            for column in columns
        )
        return f"({' AND '.join(each)})"

    def has_key_of(side: str) -> str:
        return " AND ".join(
            compare(f"there.{name}", equals, f"(changes.{side}).{name}")
            for name, equals in key.parts
        )

    return {
        "is_reverted": in_changed_columns("now.present", "old"),
        "is_untouched": in_changed_columns("now.present", "new", "old"),
        "is_back": in_changed_columns("back.present", "old"),
        "is_whole": _same("now.present", "new", steps.written),
        "is_whole_back": _same("back.present", "old", steps.written),
        "key": steps.shape.numbers(key.columns),
        "new_key": has_key_of("new"),
        "old_key": has_key_of("old"),
    }
