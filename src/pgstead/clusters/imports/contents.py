"""Compare the rows, sequences and large objects of two databases, and make them equal."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from typing import Any

from pgstead.agent.common.units import some
from pgstead.clusters.imports import catalog, owners, partitions, reactions, rows
from pgstead.clusters.imports.catalog import Table
from pgstead.clusters.imports.rows import both as both  # noqa: PLC0414 - for those who compare
from pgstead.clusters.imports.sides import Database, literal
from pgstead.errors import Refused

BATCH = 200
"""Sequences in one statement."""

PIECE = 1 << 22
"""Bytes of a large object that are read at once."""

_WRITTEN = """
SELECT relid::regclass::text, n_tup_ins + n_tup_upd + n_tup_del FROM pg_stat_xact_user_tables
WHERE schemaname !~ '^pg_temp'"""

_LARGE_OBJECTS = f"""
SELECT m.oid, lomowner::regrole::text, ARRAY(
    SELECT format('%s ON LARGE OBJECT %s TO %s %s', privilege_type, m.oid,
      CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::regrole::text END,
      CASE WHEN is_grantable THEN 'WITH GRANT OPTION' END)
    FROM aclexplode(lomacl) WHERE grantee <> lomowner ORDER BY 1),
  (WITH RECURSIVE pieces (next, size, digest) AS (SELECT 0::bigint, {PIECE}, ''
    UNION ALL SELECT next + {PIECE}, length(piece), md5(digest || md5(piece))
    FROM pieces, lo_get(m.oid, next, {PIECE}) AS piece WHERE size = {PIECE})
  SELECT digest FROM pieces ORDER BY next DESC LIMIT 1),
  (SELECT description FROM pg_description
    WHERE objoid = m.oid AND classoid = 'pg_largeobject'::regclass)
FROM pg_largeobject_metadata m"""


def are_equal(one: Database, other: Database, table: Table) -> bool:
    """Whether both have the same rows. Raises `Refused` if only generated columns differ."""
    return not rows.differing_buckets(one, other, table, of=1)


@dataclass(slots=True)
class Copied:
    """The tables that were `changed`, and `notes` on what else has changed in the copy.

    `logs` are tables in which event triggers have left rows about pgstead's own statements.
    """

    changed: set[str] = field(default_factory=set)
    logs: set[str] = field(default_factory=set)
    notes: list[str] = field(default_factory=list)


def make_equal(
    origin: Database, copy: Database, tables: Sequence[Table], *, returning: bool = False
) -> Copied:
    """Give `copy` the rows of these tables, and all sequences and large objects, and prove that.

    Both must stand still, `origin` at least in a snapshot. Rows and large objects change in one
    transaction, after which `reactions.validations` may be due. When `returning`, the copy also
    gets the origin's partitions, and generated columns are not compared. Raises `Refused`.
    """
    with copy.transaction(), reactions.unseen(copy) as event_triggers:
        copy.rows("SET CONSTRAINTS ALL IMMEDIATE")
        return _Copying(origin, copy, returning, is_watched=bool(event_triggers)).run(tables)


@dataclass(slots=True)
class _Copying:
    """Where the copy `is_watched` by event triggers, these may log each ALTER TABLE in a table."""

    origin: Database
    copy: Database
    returning: bool
    is_watched: bool
    done: Copied = field(default_factory=Copied)
    unequal: set[str] = field(default_factory=set)

    def run(self, tables: Sequence[Table]) -> Copied:
        origin, copy, done = self.origin, self.copy, self.done
        advanced = _advance_sequences(origin, copy) if self.is_watched else set()
        with self._noting_logs():
            self.unequal |= {*_copy_large_objects(origin, copy)}
        plan = partitions.plan(origin, copy) if self.returning else partitions.Plan()
        with self._without_reactions(plan.parents, detaching=bool(plan.removing)):
            self._alter(plan.removing)
            self._copy_rows([one for one in tables if one.name not in plan.new])
            with self._noting_logs():
                partitions.add(origin, copy, plan)
            self._copy_rows([one for one in tables if one.name in plan.new])
        for verb, names in (("created", plan.new), ("dropped", plan.dropped)):
            if names:
                done.notes.append(f"these partitions were {verb}: {some(names)}")
        if logs := done.logs:
            done.logs, self.unequal = set(), self.unequal - logs
            self._copy_rows([one for one in catalog.tables(origin) if one.name in logs])
        # The rows that stay in a log have taken their keys.
        taken = advanced - _positions(copy, [one[0] for one in advanced]) if done.logs else set()
        self.unequal |= {*_copy_sequences(origin, copy, but={name for name, *_ in taken})}
        if self.unequal:
            raise Refused(f"{copy.title} differs after copying: {some(sorted(self.unequal))}")
        return done

    def _copy_rows(self, tables: Sequence[Table]) -> None:
        origin, copy, done = self.origin, self.copy, self.done
        tables = [replace(one, generated=[]) if self.returning else one for one in tables]
        differing = [(one, rows.differing_buckets(origin, copy, one)) for one in tables]
        if not (changed := [(table, buckets) for table, buckets in differing if buckets]):
            return
        names = [table.name for table, _ in changed]
        done.changed.update(names)
        with self._without_reactions(names):
            owners.look_again(copy)
            # Code comes last, since it could add code to the owner's other tables.
            changed.sort(key=lambda one: owners.has_code(copy, one[0].name))
            for table, buckets in changed:
                if table.name in done.logs:
                    buckets[:] = rows.differing_buckets(origin, copy, table)
                with self._noting_logs(table.name):
                    loosened = rows.write(origin, copy, table, buckets)
                done.notes += (f"{one} is NOT VALID now, since rows break it" for one in loosened)
            self.unequal |= {one.name for one, _ in changed if not are_equal(origin, copy, one)}

    @contextmanager
    def _without_reactions(
        self, names: Collection[str], *, detaching: bool = False
    ) -> Iterator[None]:
        switches = reactions.of_tables(self.copy, names, detaching=detaching)
        self._alter([one.off for one in switches])
        yield
        self._alter([one.on for one in switches])

    def _alter(self, statements: Sequence[str]) -> None:
        if statements:
            with self._noting_logs(), owners.computing(self.copy):
                for statement in statements:
                    self.copy.rows(statement)

    @contextmanager
    def _noting_logs(self, table: str = "") -> Iterator[None]:
        """Note the tables that event triggers write to meanwhile, or the code of that table."""
        if not (self.is_watched or (table and owners.has_code(self.copy, table))):
            yield
            return
        before = set(self.copy.rows(_WRITTEN))
        yield
        self.done.logs |= {name for name, _ in set(self.copy.rows(_WRITTEN)) - before} - {table}


def _large_objects(database: Database) -> dict[int, tuple[Any, ...]]:
    return {row[0]: row[1:] for row in database.rows(_LARGE_OBJECTS)}


def _copy_large_objects(origin: Database, copy: Database) -> list[str]:
    """Returns those that still differ."""
    wanted, there = both(_large_objects, origin, copy)
    if wanted == there:
        return []
    roles = owners.roles(copy)
    for oid in (one for one in there if there[one] != wanted.get(one)):
        copy.rows(f"SELECT lo_unlink({oid})")
    for oid in (one for one in wanted if wanted[one] != there.get(one)):
        owner, grants, _, comment = wanted[oid]
        copy.rows(f"SELECT lo_create({oid})")
        at = 0
        while piece := origin.value(f"SELECT lo_get({oid}, {at}, {PIECE})"):
            copy.rows(f"SELECT lo_put({oid}, {at}, decode('{piece.hex()}', 'hex'))")
            at += len(piece)
        if not roles.get(owner):
            login = copy.value("SELECT quote_ident(current_user)")
            creating = "" if owner in roles else f"CREATE ROLE {owner}; "
            raise Refused(
                f"{copy.title}: large object {oid} belongs to {owner}, which the login lacks",
                hint=f"run {creating}GRANT {owner} TO {login} there, and retry",
            )
        if comment is not None:
            copy.rows(f"COMMENT ON LARGE OBJECT {oid} IS {literal(comment)}")
        copy.rows(f"ALTER LARGE OBJECT {oid} OWNER TO {owner}")
        for grant in grants:
            copy.rows(f"GRANT {grant}")
    there = _large_objects(copy)
    return [f"large object {one}" for one in wanted | there if wanted.get(one) != there.get(one)]


def _positions(database: Database, names: Sequence[str]) -> set[tuple[Any, ...]]:
    """Read by their owners, who could put a view in a sequence's place at any moment."""
    by_role: dict[str, list[str]] = {}
    for name in names:
        by_role.setdefault(owners.role(database, name), []).append(name)
    positions = set()
    for owned in by_role.values():
        for batch in (owned[at : at + BATCH] for at in range(0, len(owned), BATCH)):
            asked = (
                f"SELECT {literal(one)}::text, last_value, is_called FROM {one}" for one in batch
            )
            positions.update(owners.rows(database, batch[0], " UNION ALL ".join(asked)))
    return positions


def damaged_sequences(database: Database) -> list[str]:
    """A standby that is promoted soon after an unlogged sequence was made has it without a row."""
    names = [name for name, *_ in catalog.sequences(database)]
    return sorted({*names} - {name for name, *_ in _positions(database, names)})


def _advance_sequences(origin: Database, copy: Database) -> set[tuple[Any, ...]]:
    """Put each past the keys of both sides, so that an event trigger takes none of them.

    Returns the positions that they have then.
    """
    names = [name for name, *_ in catalog.sequences(origin)]
    wanted, there = both(lambda database: _positions(database, names), origin, copy)
    values = {name: value for name, value, _ in there}
    for name, value, _ in wanted - there:
        copy.rows(
            f"SELECT setval(seqrelid, {value}) FROM pg_sequence"
            f" WHERE seqrelid = {literal(name)}::regclass"
            f" AND sign(seqincrement::numeric) * {value - values.get(name, value)} >= 0"
        )
    return _positions(copy, names)


def _copy_sequences(origin: Database, copy: Database, *, but: Collection[str]) -> list[str]:
    """Returns those that still differ."""
    names = [name for name, *_ in catalog.sequences(origin) if name not in but]
    wanted, there = both(lambda database: _positions(database, names), origin, copy)
    moved = wanted - there
    if moved:
        copy.rows("".join(f"SELECT setval({', '.join(map(literal, one))});" for one in moved))
    return [f"sequence {name}" for name, *_ in moved - _positions(copy, [one[0] for one in moved])]
