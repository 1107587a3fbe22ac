"""The statements that create the chosen objects again, each with when and how it may run."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from dataclasses import dataclass, replace
from enum import Enum, auto

from pgstead.agent.postgres.role_code import CALLS
from pgstead.clusters.imports.sides import Database
from pgstead.clusters.undo import dumps
from pgstead.clusters.undo.dependencies import (
    PG_CLASS,
    PG_NAMESPACE,
    PG_PROC,
    Address,
    Choice,
    Object,
)
from pgstead.clusters.undo.dumps import Entry
from pgstead.clusters.undo.foreign_keys import ForeignKey, key_with_oid
from pgstead.clusters.undo.old_copy import OldCopy

_WITH_EXPRESSIONS = {
    *("TABLE", "FOREIGN TABLE", "VIEW", "MATERIALIZED VIEW", "DOMAIN", "DEFAULT", "CONSTRAINT"),
    *("INDEX", "RULE", "POLICY", "TRIGGER", "STATISTICS", "FUNCTION", "PROCEDURE", "AGGREGATE"),
}

_INLINE = ("default value", "table constraint", "domain constraint")
"""Parts that pg_dump may write within the definition of their holder."""

# Merely reading a constant runs the checks of a domain that is somewhere within its type. Creating
# a table computes the constant parts of its generated columns and of its partition key.
# Passing a trigger on to the partitions computes that key again.
_EVALUATED = f"""SET jit = off; WITH RECURSIVE {CALLS},
containers (whole, part) AS (
  SELECT oid, unnest(ARRAY[typelem, typbasetype]) FROM pg_type WHERE oid >= 16384
  UNION ALL SELECT reltype, atttypid FROM pg_class JOIN pg_attribute ON attrelid = oid
  WHERE atttypid >= 16384
  UNION ALL SELECT unnest(ARRAY[rngtypid, (to_jsonb(r) ->> 'rngmultitypid')::oid]), rngsubtype
  FROM pg_range r),
checked (id) AS (SELECT contypid FROM pg_constraint WHERE contypid >= 16384
  UNION SELECT whole FROM containers JOIN checked ON part = id)
SELECT classid, objid FROM pg_depend
WHERE refclassid = 'pg_type'::regclass AND refobjid IN (TABLE checked) AND deptype = 'n'
UNION SELECT {PG_CLASS}, relation FROM calls WHERE kind IN ('column', 'partition')
UNION SELECT tableoid, oid FROM pg_trigger WHERE NOT tgisinternal
  AND tgrelid IN (SELECT pg_partition_ancestors(relation) FROM calls WHERE kind = 'partition')"""

# pg_dump expects this schema to exist, and writes only how it differs from a new database's.
_PUBLIC = """
SELECT concat(format('CREATE SCHEMA public AUTHORIZATION %s; COMMENT ON SCHEMA public IS %L;',
    nspowner::regrole, obj_description(oid, 'pg_namespace')),
  (SELECT string_agg(format('GRANT %s ON SCHEMA public TO %s %s;', privilege_type,
    CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::regrole::text END,
    CASE WHEN is_grantable THEN 'WITH GRANT OPTION' END), '') FROM aclexplode(nspacl)))
FROM pg_namespace WHERE nspname = 'public'"""

# pg_dump has it within the definition of its table, which still exists.
_DEFAULT = """
SELECT format('ALTER TABLE ONLY %s ALTER %I SET DEFAULT %s', adrelid::regclass, attname,
  pg_get_expr(adbin, adrelid)), pg_get_userbyid(relowner)::text
FROM pg_attrdef d JOIN pg_attribute ON (attrelid, attnum) = (adrelid, adnum)
JOIN pg_class c ON c.oid = adrelid WHERE d.oid = {oid}"""


class Phase(Enum):
    """What locks a table that others use comes late."""

    BEFORE_ROWS = auto()
    AFTER_ROWS = auto()
    ON_LIVE_TABLES = auto()
    FOREIGN_KEYS = auto()
    EVENT_TRIGGERS = auto()


@dataclass(frozen=True, slots=True)
class Definition:
    """An entry, which creates the `subject` or adds to it.

    One that `evaluates` may run a role's code as the session's user. Building one that
    `calls_functions` runs them as its owner. An attachment joins a `table` to its `parent`, or
    only one of its indexes. `bound` is the condition that all rows of that table meet.
    """

    entry: Entry
    subject: Object
    phase: Phase
    evaluates: bool = False
    calls_functions: bool = False
    table: str = ""
    parent: str = ""
    key: ForeignKey | None = None
    bound: str | None = None

    @property
    def joins_live_parent(self) -> bool:
        return bool(self.parent) and self.phase is Phase.ON_LIVE_TABLES


def of_choice(
    copy: OldCopy, old: Database, choice: Choice, *, detached: Collection[Address]
) -> list[Definition]:
    """In the order of a restore. Partitions that are `detached` come as tables of their own."""
    graph, chosen = choice.graph, choice.objects
    near = chosen.union(*(graph.needs[one] | graph.holders[one] for one in chosen))
    relations = {one[1] for one in graph.objects if one[0] == PG_CLASS and graph.whole(one) in near}
    entries = dumps.entries(copy, old, relations)
    found = list(_Sorter(old, choice, entries, detached).definitions())
    written = {graph.whole(one.address) for one in entries}
    for address in sorted(chosen):
        subject = graph.objects[address]
        if (address[0], subject.name) == (PG_NAMESPACE, "public"):
            entry = Entry("PUBLIC SCHEMA", subject.name, old.value(_PUBLIC))
            found.insert(0, Definition(entry, subject, Phase.BEFORE_ROWS))
        elif address in written or graph.holders[address] & chosen:
            continue
        elif subject.kind == "default value":
            ((statement, owner),) = old.rows(_DEFAULT.format(oid=address[1]))
            entry = Entry("DEFAULT", subject.name, statement, address, owner=owner)
            found.append(Definition(entry, subject, Phase.ON_LIVE_TABLES, evaluates=True))
        else:
            chosen.remove(address)
            choice.notes.append(f"{subject} does not come back: add it again yourself")
    return found


class _Sorter:
    def __init__(
        self, old: Database, choice: Choice, entries: list[Entry], detached: Collection[Address]
    ) -> None:
        self.old, self.graph, self.chosen = old, choice.graph, choice.objects
        self.choice, self.detached = choice, detached
        self.entries = {one.number: one for one in entries}
        self.evaluated = {self.graph.whole(one) for one in old.rows(_EVALUATED)}
        self.found: dict[int, Definition] = {}

    def definitions(self) -> Iterator[Definition]:
        for number, entry in self.entries.items():
            is_object = entry.address in self.graph.objects
            if definition := self._creation(entry) if is_object else self._addition(entry):
                self.found[number] = definition
                yield definition

    def _creation(self, entry: Entry) -> Definition | None:
        graph, address = self.graph, self.graph.whole(entry.address)
        if address not in self.chosen or (entry.kind, entry.name) == ("SCHEMA", "public"):
            return None
        inline = {one for one in graph.parts[address] if graph.objects[one].kind in _INLINE}
        evaluates = entry.kind == "CHECK CONSTRAINT" or (
            entry.kind in _WITH_EXPRESSIONS and bool({address, *inline} & self.evaluated)
        )
        key = key_with_oid(self.old, address[1]) if entry.kind == "FK CONSTRAINT" else None
        calls = entry.kind in ("INDEX", "CONSTRAINT") and any(
            need[0] == PG_PROC for need in graph.needs[address]
        )
        subject = graph.objects[entry.address]
        return Definition(entry, subject, self._phase(entry, address), evaluates, calls, key=key)

    def _phase(self, entry: Entry, address: Address) -> Phase:
        if entry.kind == "FK CONSTRAINT":
            return Phase.FOREIGN_KEYS
        if entry.kind == "EVENT TRIGGER":
            return Phase.EVENT_TRIGGERS
        if entry.kind.startswith("PUBLICATION"):
            return Phase.BEFORE_ROWS
        if not entry.is_post_data and entry.kind != "DEFAULT":
            return Phase.BEFORE_ROWS
        if self._has_live_holder(address):
            return Phase.ON_LIVE_TABLES
        return Phase.AFTER_ROWS if entry.is_post_data else Phase.BEFORE_ROWS

    def _has_live_holder(self, address: Address) -> bool:
        return any(one[0] == PG_CLASS for one in self.graph.holders[address] - self.chosen)

    def _joined(self, attachment: Entry) -> list[int]:
        """The index of a partition, and its parent's. pg_dump also lists those further up."""
        holders, indexes = self.graph.holders, [self.entries.get(n) for n in attachment.follows]
        by_table = {
            table: index.number
            for index in indexes
            if index and index.kind in ("INDEX", "CONSTRAINT")
            for table in holders[self.graph.whole(index.address)]
        }
        lowest = set(by_table).difference(*(holders[table] for table in by_table))
        return [by_table[one] for own in lowest for one in (own, *holders[own]) if one in by_table]

    def _addition(self, entry: Entry) -> Definition | None:
        follows = self._joined(entry) if entry.kind == "INDEX ATTACH" else entry.follows[:1]
        if not follows or not all(number in self.found for number in follows):
            return None
        first = self.found[follows[0]]
        address = first.entry.address
        definition = Definition(entry, first.subject, first.phase)
        holders = self.graph.holders[address]
        tables = [self.graph.objects[one].name for one in holders if self.graph.is_table(one)]
        match entry.kind:
            case "TABLE ATTACH" if address in self.detached:
                return None
            case "TABLE ATTACH":
                phase = Phase.ON_LIVE_TABLES if self._has_live_holder(address) else first.phase
                return replace(definition, phase=phase, table=first.subject.name, parent=tables[0])
            case "INDEX ATTACH":
                return replace(definition, table=tables[0])
            case "SEQUENCE OWNED BY" if not holders <= self.chosen:
                has_table = all(map(self.choice.is_live, holders))
                return replace(definition, phase=Phase.ON_LIVE_TABLES) if has_table else None
        return definition
