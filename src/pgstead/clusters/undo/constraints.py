"""Turn the steps of an undo into conflicts that would break a key or a foreign key.

An undo writes as a replica, so that no trigger fires and no foreign key cascades into later rows.
Foreign keys are therefore checked here, with the locks that PostgreSQL's own checks take.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import groupby

from pgstead.clusters.imports.sides import Database, literal
from pgstead.clusters.undo.foreign_keys import comparisons, of_each_column
from pgstead.clusters.undo.shapes import Unique, compare, run_on
from pgstead.clusters.undo.steps import DONE, DUE, Rules, Steps, create_view, view_of
from pgstead.errors import Refused

_ROUNDS = 100
"""Each round finds the rows that depend on the conflicts of the one before."""

_KEYS = "pg_temp.undo_keys"

_LEAVES = """(SELECT coalesce(json_object_agg(oid, oid::regclass::text), '{{}}') FROM pg_class
  WHERE relkind = 'r' AND oid IN (SELECT {0} UNION SELECT relid FROM pg_partition_tree({0})))"""


def _end(table: str, side: str, operator: str) -> str:
    columns = of_each_column(f"quote_ident({side}.attname)")
    equals = comparisons(operator, side, side)
    return f"json_build_array({_LEAVES.format(table)}, {columns}, {equals})"


_REFERENCES = f"""
family AS (SELECT id FROM given UNION SELECT pg_partition_ancestors(id) FROM given)
SELECT format('%I of %s', conname, conrelid::regclass),
  {_end("conrelid", "child", "of_children")}, {_end("confrelid", "parent", "of_parents")},
  {comparisons("of_both", "parent", "child")},
  true = ANY ({of_each_column("greatest(child.atttypid, parent.atttypid) >= 16384")}),
  coalesce((to_jsonb(c) -> 'conperiod')::bool, false), confmatchtype = 'f', convalidated
FROM pg_constraint c WHERE contype = 'f' AND conparentid = 0
  AND coalesce((to_jsonb(c) -> 'conenforced')::bool, true)
  AND (conrelid IN (TABLE family) OR confrelid IN (TABLE family)) ORDER BY c.oid"""


@dataclass(frozen=True, slots=True)
class _End:
    """One side of a foreign key: its tables by OID, its columns, and how these compare."""

    tables: Mapping[str, str]
    columns: Sequence[str]
    equals: Sequence[Sequence[str]]


@dataclass(frozen=True, slots=True)
class _Reference:
    """A foreign key. Comparing `user_types` may run a role's code."""

    name: str
    child: _End
    parent: _End
    equals: Sequence[Sequence[str]]
    user_types: bool
    is_temporal: bool
    matches_fully: bool
    is_valid: bool


def _all(lefts: Iterable[str], equals: Iterable[Sequence[str]], rights: Iterable[str]) -> str:
    return " AND ".join(map(compare, lefts, equals, rights, strict=True))


def _of(row: str, end: _End) -> list[str]:
    return [f"{row}.{name}" for name in end.columns]


class Constraints:
    """Those that concern these tables."""

    def __init__(self, live: Database, tables: Sequence[Steps], rules: Rules) -> None:
        self.live, self.rules = live, rules
        self.tables = {steps.shape.oid: steps for steps in tables}
        names = literal([steps.shape.name for steps in tables])
        given = f"WITH given AS (SELECT unnest({names}::regclass[]) AS id),"
        self.references = [
            _Reference(name, _End(*child), _End(*parent), *rest)
            for name, child, parent, *rest in live.rows(given + _REFERENCES)
        ]

    def mark_conflicts(self) -> None:
        """Raises `Refused` if that cannot be done exactly."""
        for reference in self.references:
            self._refuse_unchecked(reference)
        due = self._due()
        for _ in range(_ROUNDS):
            for steps in self.tables.values():
                for unique in steps.shape.uniques:
                    self._mark_collisions(steps, unique)
            self._mark_moves()
            for reference in self.references:
                self._mark_orphans(reference)
                self._mark_parents(reference)
            before, due = due, self._due()
            if due == before:
                return
        raise Refused(f"later changes conflict with a chain of more than {_ROUNDS} rows")

    def _due(self) -> int:
        asked = f"SELECT count(*) FROM {{}} WHERE state = '{DUE}'"
        return sum(self.live.value(asked.format(one.table)) for one in self.tables.values())

    def _changing(self, end: _End) -> Iterator[Steps]:
        """The tables of that end in which a step changes its columns."""
        for steps in filter(None, map(self.tables.get, map(int, end.tables))):
            if self.live.value(
                f"SELECT EXISTS (SELECT FROM {steps.table} WHERE {steps.changing(end.columns)})"
            ):
                yield steps

    def _refuse_unchecked(self, reference: _Reference) -> None:
        """The target of an update is only a guess for a generated column."""
        for end in (reference.child, reference.parent):
            for steps in self._changing(end):
                updates = f"SELECT EXISTS (SELECT FROM {steps.table} WHERE verb = 'update')"
                is_generated = not set(end.columns) <= set(steps.written)
                if reference.is_temporal or (is_generated and self.live.value(updates)):
                    kind = "a period" if reference.is_temporal else "a generated column"
                    raise Refused(f"foreign key {reference.name} has {kind}, and cannot be checked")

    def _mark_collisions(self, steps: Steps, unique: Unique) -> None:
        """A row cannot get a unique value that another row has, and keeps."""
        changing = f"verb <> 'delete' AND {steps.changing(unique.columns)}"
        if not self.live.value(f"SELECT EXISTS (SELECT FROM {steps.table} WHERE {changing})"):
            return
        values = ", ".join(f"{part} AS v{at}" for at, (part, _) in enumerate(unique.parts))
        collides = " AND ".join(
            f"({compare(part, equals, f'undo_wanted.v{at}')}"
            f" OR {unique.nulls_collide} AND ({part}) IS NULL AND undo_wanted.v{at} IS NULL)"
            for at, (part, equals) in enumerate(unique.parts)
        )
        reason = literal(f"another row has its value of {unique.name}")
        marking = (
            f"UPDATE {steps.table} SET state = {reason} WHERE ctid IN (SELECT step.ctid"
            f" FROM {steps.table} step, LATERAL (SELECT {values} FROM (SELECT (step.target).*) AS"
            f" fields WHERE {unique.where}) AS undo_wanted WHERE {changing} AND EXISTS (SELECT"
            f" FROM {steps.view} there WHERE {unique.where} AND {collides}"
            f" AND {steps.keeps(unique.columns)}))"
        )
        used = [steps.table, steps.view]
        run_on(self.live, steps.shape.name, [marking], used, has_code=unique.user_types)

    def _mark_moves(self) -> None:
        """A row goes back to its former partition whole, or not at all."""
        by_root = sorted(self.tables.values(), key=lambda steps: steps.shape.root)
        for _, members in groupby(by_root, lambda steps: steps.shape.root):
            if len(family := list(members)) == 1:
                continue
            every = " UNION ALL ".join(f"SELECT verb, state, link FROM {s.table}" for s in family)
            self.live.rows(
                f"CREATE TABLE {_KEYS} AS SELECT verb AS half, link AS key FROM ({every}) AS every"
                f" WHERE state <> '{DUE}' AND (verb, state) <> ('insert', '{DONE}')"
                f" AND link IS NOT NULL; ANALYZE {_KEYS}"
            )
            for steps in family:
                self.live.rows(
                    f"UPDATE {steps.table} SET state = 'it moved between partitions, and cannot"
                    f" move back' FROM {_KEYS} WHERE key = link AND half <> verb"
                    f" AND state = '{DUE}'"
                )
            self.live.rows(f"DROP TABLE {_KEYS}")

    def _collect_keys(self, end: _End, side: str, verb: str) -> list[Steps]:
        """Fill the table of keys from that side of the steps, but for those with that verb.

        Returns the tables that have such steps; without any, there is no table of keys.
        """
        tables = list(self._changing(end))
        fields = _of(f"({side})", end)
        selects = (
            f"SELECT {', '.join(fields)} FROM {steps.table} WHERE {steps.changing(end.columns)}"
            f" AND verb <> '{verb}' AND num_nulls({', '.join(fields)}) = 0"
            for steps in tables
        )
        if tables:
            names = ", ".join(self._keys(end))
            self.live.rows(
                f"CREATE TABLE {_KEYS} ({names}, found, is_taken) AS"
                " SELECT DISTINCT *, NULL::bool, false"
                f" FROM ({' UNION ALL '.join(selects)}) AS keys;"
                f"ANALYZE {_KEYS} (found)"  # of a range, it would call a role's function
            )
        return tables

    @staticmethod
    def _keys(end: _End, prefix: str = "") -> list[str]:
        return [f"{prefix}k{at}" for at in range(len(end.columns))]

    def _look_up(self, reference: _Reference, end: _End, lock: str = "") -> None:
        """Note the keys as found that a row of that end has once all steps are taken."""
        keys = self._keys(end, "keys.")

        def matches(row: str) -> str:
            sides = (_of(row, end), keys) if end is reference.parent else (keys, _of(row, end))
            return _all(sides[0], reference.equals, sides[1])

        finding = (
            f"UPDATE {_KEYS} keys SET found = true WHERE found IS NULL AND EXISTS (SELECT FROM"
        )
        for oid, name in end.tables.items():
            steps, view = self.tables.get(int(oid)), view_of(int(oid))
            create_view(self.live, int(oid), name)
            keeps = steps.keeps(end.columns) if steps else "true"
            if end is reference.child:
                keeps += f" AND (NOT keys.is_taken OR {self.rules.is_later})"
            statements = [f"{finding} {view} there WHERE {matches('there')} AND {keeps} {lock})"]
            if steps:
                changing = f"NOT is_taken AND verb <> 'delete' AND {steps.changing(end.columns)}"
                statements.insert(
                    0, f"{finding} {steps.table} WHERE {changing} AND {matches('(target)')})"
                )
            used = [_KEYS, view, *([steps.table] if steps else [])]
            run_on(self.live, name, statements, used, has_code=reference.user_types)

    def _run(self, reference: _Reference, steps: Steps, statement: str) -> None:
        """One that compares the table's steps with the keys."""
        used = [_KEYS, steps.table]
        run_on(self.live, steps.shape.name, [statement], used, has_code=reference.user_types)

    def _mark_orphans(self, reference: _Reference) -> None:
        """A row cannot refer to one that is gone."""
        child, parent = reference.child, reference.parent
        if self.rules.overwrite and not reference.is_valid:
            return
        if not (tables := self._collect_keys(child, "target", "delete")):
            return
        keys, targets = self._keys(child, "keys."), _of("(target)", child)
        for steps in filter(None, map(self.tables.get, map(int, parent.tables))):
            if not self.rules.overwrite:  # a row with that key is another one
                self._run(
                    reference,
                    steps,
                    f"UPDATE {_KEYS} keys SET found = false FROM {steps.table}"
                    f" WHERE {_all(_of('(old)', parent), reference.equals, keys)}"
                    f" AND state NOT IN ('{DUE}', '{DONE}')"
                    f" AND changed && {steps.shape.numbers(parent.columns)}",
                )
        self._look_up(reference, parent, "FOR KEY SHARE OF there" if self.rules.lock else "")
        why = literal(f"the row that it refers to by {reference.name} is gone or replaced")
        for steps in tables:
            marking, changing = (
                f"UPDATE {steps.table} SET state = {why}",
                steps.changing(child.columns),
            )
            is_missing = f"found IS NOT TRUE AND {_all(targets, child.equals, keys)}"
            self._run(
                reference, steps, f"{marking} FROM {_KEYS} keys WHERE {changing} AND {is_missing}"
            )
            if reference.matches_fully:
                is_partial = f"num_nulls({', '.join(targets)}) NOT IN (0, {len(targets)})"
                self.live.rows(f"{marking} WHERE {changing} AND {is_partial}")
        self.live.rows(f"DROP TABLE {_KEYS}")

    def _mark_parents(self, reference: _Reference) -> None:
        """A key cannot go while a row refers to it.

        It may go to another row, unless a row that was written since would then refer to that one.
        """
        parent = reference.parent
        if not (tables := self._collect_keys(parent, "present", "insert")):
            return
        keys = self._keys(parent, "keys.")
        for steps in tables:
            self._run(
                reference,
                steps,
                f"UPDATE {_KEYS} keys SET is_taken = true FROM {steps.table}"
                f" WHERE {steps.changing(parent.columns)}"
                f" AND {_all(_of('(target)', parent), parent.equals, keys)}",
            )
        if self.rules.overwrite:
            self.live.rows(f"DELETE FROM {_KEYS} WHERE is_taken")
        self._look_up(reference, reference.child)
        why = literal(f"a row refers to it by {reference.name}")
        for steps in tables:
            self._run(
                reference,
                steps,
                f"UPDATE {steps.table} SET state = {why} FROM {_KEYS} keys"
                f" WHERE {steps.changing(parent.columns)} AND found"
                f" AND {_all(_of('(present)', parent), parent.equals, keys)}",
            )
        self.live.rows(f"DROP TABLE {_KEYS}")
