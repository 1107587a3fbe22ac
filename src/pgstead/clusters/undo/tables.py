"""Bring tables back from a copy of earlier data into the live database. Nothing is overwritten."""

from __future__ import annotations

import difflib
from collections import Counter
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, replace

from pgstead.agent.common.units import some
from pgstead.clusters.imports import owners, reactions
from pgstead.clusters.imports.sides import Database, literal
from pgstead.clusters.undo import (
    completion,
    creation,
    definitions,
    dependencies,
    renaming,
    scans,
    table_rows,
)
from pgstead.clusters.undo.definitions import Definition, Phase
from pgstead.clusters.undo.dependencies import PG_CLASS, Address, Choice, Graph
from pgstead.clusters.undo.disks import check_room, folder_of
from pgstead.clusters.undo.locks import BeforeRows, giving_way
from pgstead.clusters.undo.old_copy import OldCopy
from pgstead.clusters.undo.table_rows import BATCH_BYTES, TableRows
from pgstead.errors import Refused
from pgstead.waiting import counting

_TABLES = """
SELECT c.oid, c.oid::regclass::text, nspname::text, relname::text
FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
WHERE relkind IN ('r', 'p') AND relpersistence <> 't' AND c.oid >= 16384 ORDER BY 2"""

_FAMILY = """
WITH RECURSIVE family (id) AS (SELECT unnest({tables}::oid[])
  UNION SELECT inhrelid FROM pg_inherits JOIN family ON inhparent = id)
SELECT oid FROM pg_class WHERE oid IN (TABLE family) AND relpersistence <> 't' ORDER BY 1"""

_RELATIONS = """
SELECT oid, oid::regclass::text, relowner::regrole::text, relkind::text, relpersistence = 'u',
  coalesce((SELECT relid::text FROM pg_partition_ancestors(oid) WITH ORDINALITY AS up (relid, level)
    WHERE relid = ANY ({oids}::oid[]) ORDER BY level DESC LIMIT 1), oid::regclass::text)
FROM pg_class WHERE oid = ANY ({oids}::oid[]) AND relkind IN ('r', 'p', 'm', 'S')
  AND relispopulated ORDER BY 2"""

_SIZES = """
SELECT spcname::text, sum(pg_total_relation_size(c.oid))::int8 FROM pg_class c
LEFT JOIN pg_tablespace t ON t.oid = reltablespace
WHERE c.oid = ANY ({oids}::oid[]) AND relkind IN ('r', 'm') GROUP BY 1"""

# pg_dump creates a table with the columns that it inherits first.
_REORDERED = """
SELECT DISTINCT inhrelid::regclass::text FROM pg_inherits JOIN pg_class ON oid = inhrelid
JOIN pg_attribute own ON own.attrelid = oid AND own.attinhcount = 0 AND NOT own.attisdropped
JOIN pg_attribute later ON later.attrelid = oid AND later.attinhcount > 0
WHERE oid = ANY ({oids}::oid[]) AND own.attnum BETWEEN 1 AND later.attnum ORDER BY 1"""

# pg_publication_namespace exists since PostgreSQL 15.
_OF_NEW_TABLES = """
SELECT quote_ident(pubname) FROM pg_publication WHERE puballtables OR oid IN (
  SELECT refobjid FROM pg_depend WHERE classid = to_regclass('pg_publication_namespace'))
ORDER BY 1"""

_PUBLICATIONS = """
SELECT DISTINCT quote_ident(pubname) FROM pg_publication_tables
WHERE format('%I.%I', schemaname, tablename) = ANY ({tables}::text[]) ORDER BY 1"""


@dataclass(frozen=True, slots=True)
class _Relation:
    """`root` is the topmost of the partitioned tables above it that come back, or else itself."""

    oid: int
    name: str
    owner: str
    kind: str
    is_unlogged: bool
    root: str


@dataclass(frozen=True, slots=True)
class TablesPlan:
    """`tables` has the rows by the name that each gets; partitions count under their parent.

    `objects` says what else comes back, apart from the tables' own indexes, triggers and the like.
    `notes` are sentences for the user. The other fields are for `bring_back_tables`.
    """

    tables: Mapping[str, int]
    objects: tuple[str, ...]
    notes: tuple[str, ...]
    definitions: tuple[Definition, ...] = ()
    relations: tuple[_Relation, ...] = ()
    rows: tuple[TableRows, ...] = ()
    sequences: tuple[tuple[str, int, bool], ...] = ()
    has_long_locks: bool = False


def find_table(old: Database, name: str) -> int:
    """The OID of a table, by its name with or without schema and quotes. Raises `Refused`."""
    tables, parts = old.rows(_TABLES), renaming.name_parts(old, name)
    found = [one for one in tables if parts in ([one[2], one[3]], [one[3]])] or [
        one for one in tables if name in (f"{one[2]}.{one[3]}", one[3])
    ]
    if len(found) == 1:
        return int(found[0][0])
    if found:
        raise Refused(
            f"several tables were called {name}: {some(one[1] for one in found)}",
            hint="name it with its schema",
        )
    near = difflib.get_close_matches(name.rpartition(".")[2], {one[3] for one in tables})
    names = [one[1] for bare in near for one in tables if one[3] == bare]
    raise Refused(
        f"the database {old.connection.info.dbname} had no table {name} at that moment",
        hint=f"did you mean {some(names)}?" if names else "check the database and the moment",
    )


def plan_tables(
    copy: OldCopy,
    old: Database,
    live: Database,
    tables: Sequence[int],
    *,
    new_name: str | None = None,
    dropped_by: int | None = None,
) -> TablesPlan:
    """What comes back with these tables. Changes nothing in `live`, and raises `Refused`.

    With `new_name`, the one table is renamed in the copy. `dropped_by` is a transaction that is
    prepared in the copy: everything that it drops comes back, whether `tables` names it or not.
    """
    if new_name is not None:
        if len(tables) != 1:
            raise Refused("only one table can get a new name", hint="bring them back one by one")
        renaming.rename(old, live, tables[0], _family(old, tables), new_name)
    graph = Graph(old)
    dropped = set() if dropped_by is None else dependencies.dropped(old, graph, dropped_by)
    choice = Choice(graph, live, dropped)
    also = [one[1] for one in choice.dropped if graph.is_table(one)]
    family = {(PG_CLASS, oid) for oid in _family(old, [*tables, *also])}
    detached = {(PG_CLASS, tables[0])} if new_name is not None else set()
    for table in detached:
        graph.needs[table] -= graph.holders[table]
    choice.add_tables(family)
    if dropped_by is not None:
        choice.add_dropped()
    elif new_name is None:
        choice.add_dependents()
    choice.add_parts(harmless=new_name is not None)
    choice.close_open_tables(old)
    choice.check(old)
    found = [
        scans.without_unsafe_validation(old, live, one, choice.notes)
        for one in definitions.of_choice(copy, old, choice, detached=detached)
    ]
    found = [scans.with_bound(old, choice, one) for one in found]
    oids = [one.entry.address[1] for one in found if one.entry.address[0] == PG_CLASS]
    relations = [_Relation(*row) for row in old.rows(_RELATIONS.format(oids=literal(oids)))]
    _check_room(copy, old, live, oids)
    rows = table_rows.measure(old, oids)
    counts = {one.oid: one.count for one in rows}
    totals = {one.root: 0 for one in relations if one.kind in "rp"}
    for one in relations:
        if one.oid in counts:
            totals[one.root] += counts[one.oid]
    notes = [*choice.notes, *_lost_columns(old, choice, choice.dropped or family)]
    notes += _remarks(old, live, found, relations, is_renamed=new_name is not None)
    long_locks = list(scans.long_locks(old, live, choice, found))
    notes += long_locks
    sequences: list[tuple[str, int, bool]] = [
        old.rows(f"SELECT {literal(one.name)}, last_value, is_called FROM {one.name}")[0]
        for one in relations
        if one.kind == "S"
    ]
    if sequences and dropped_by is None and new_name is None:
        notes.append(
            "sequences go on from that moment, and may repeat values that they gave out later:"
            f" {some(name for name, _, _ in sequences)}"
        )
    return TablesPlan(
        totals,
        _other_objects(choice, family),
        tuple(dict.fromkeys(notes)),
        tuple(found),
        tuple(relations),
        tuple(rows),
        tuple(sequences),
        has_long_locks=bool(long_locks),
    )


def _check_room(copy: OldCopy, old: Database, live: Database, oids: Sequence[int]) -> None:
    """A batch is on the leader thrice."""
    needs: Counter[str] = Counter()
    for tablespace, size in old.rows(_SIZES.format(oids=literal(list(oids)))):
        needs[folder_of(live, tablespace)] += size
    written = needs.total()
    needs[folder_of(live)] += 3 * min(written, BATCH_BYTES)
    check_room(copy, live, needs, written)


def _family(old: Database, tables: Sequence[int]) -> list[int]:
    """With their partitions, and the tables that inherit from them."""
    return old.column(_FAMILY.format(tables=literal(list(tables))))


def _other_objects(choice: Choice, family: set[Address]) -> tuple[str, ...]:
    graph = choice.graph
    return tuple(
        sorted(
            str(graph.objects[one])
            for one in choice.objects - family
            if graph.objects[one].kind == "foreign key" or not graph.holders[one] & choice.objects
        )
    )


def _lost_columns(old: Database, choice: Choice, dropped: Collection[Address]) -> list[str]:
    """CASCADE also takes the columns of other tables that have a dropped type."""
    return [
        old.value(f"SELECT pg_describe_object({PG_CLASS}, {table}, {column})")
        + " does not come back, but its table can, under another name (`--as NAME`)"
        for one in sorted(dropped)
        if one not in choice.live
        for table, column in sorted(choice.graph.dependent_columns[one])
        if (PG_CLASS, table) in choice.live
    ]


def _remarks(
    old: Database,
    live: Database,
    found: Sequence[Definition],
    relations: Sequence[_Relation],
    *,
    is_renamed: bool,
) -> list[str]:
    notes = []
    if unlogged := [one.name for one in relations if one.is_unlogged and one.kind == "r"]:
        notes.append(
            f"backups have no rows of unlogged tables, so these are empty: {some(unlogged)}"
        )
    if reordered := old.column(_REORDERED.format(oids=literal([one.oid for one in relations]))):
        notes.append(f"inherited columns now come before the others in {some(reordered)}")
    existing = live.column("SELECT spcname::text FROM pg_tablespace")
    notes += (
        f"the tablespace {name} no longer exists, so the database's default one is used"
        for name in sorted({one.entry.tablespace for one in found} - {"", *existing})
    )
    if is_renamed:
        if wide := live.column(_OF_NEW_TABLES):
            notes.append(
                f"{some(wide)} may publish it as any new table, and a subscriber stops until it"
                " has the table too"
            )
        return [*notes, "it comes without triggers, rules, foreign keys, views and publications"]
    attached = {one.table for one in found if one.joins_live_parent}
    names = [one.name for one in relations if one.root not in attached]
    if publications := old.column(_PUBLICATIONS.format(tables=literal(names))):
        notes.append(
            f"subscribers of {some(publications)} get a TRUNCATE of what comes back, and then the"
            " rows; one that has dropped the table needs it again, and then REFRESH PUBLICATION"
        )
    if attached and old.column(_PUBLICATIONS.format(tables=literal(_trees(old, attached)))):
        notes.append(
            f"a publication of its parent does not send the rows of {some(sorted(attached))}"
        )
    return notes


def _trees(old: Database, partitions: Collection[str]) -> list[str]:
    """A publication lists either the topmost table, or each partition."""
    names = f"unnest({literal(list(partitions))}::regclass[]) AS name"
    return old.column(
        f"SELECT relid::text FROM {names}, pg_partition_tree(pg_partition_root(name))"
    )


def keep_rows(old: Database, plan: TablesPlan) -> TablesPlan:
    """A plan that still works after the copy has dropped its tables."""
    with counting("the tables' rows to be saved in the copy", plan.rows) as tables:
        return replace(plan, rows=tuple(table_rows.keep(old, one) for one in tables))


def bring_back_tables(
    copy: OldCopy,
    old: Database,
    live: Database,
    plan: TablesPlan,
    repair: Callable[[BeforeRows], None] | None = None,
) -> list[completion.LateWork]:
    """Within a transaction of `live`, which has to end soon; then comes `completion.complete`.

    The `repair` of other rows may be rolled back and called again. It locks them, so no large table
    is read after it: materialized views, which may show those rows, are refreshed after the commit.
    """
    creator = creation.Creator(live)

    def change_live_tables(before_rows: BeforeRows) -> None:
        if repair:
            repair(before_rows)
            creator.check_doubts()
        for phase in (Phase.ON_LIVE_TABLES, Phase.FOREIGN_KEYS, Phase.EVENT_TRIGGERS):
            _create(creator, plan, phase)

    with reactions.unseen(live), creation.settings(live, {"check_function_bodies": "off"}):
        owners.look_again(live)
        _fill(creator, copy, old, plan)
        if not repair:
            _refresh_views(creator, plan)
        owners.look_again(live)
        creator.read_ahead(plan.definitions, repairs=repair is not None)
        giving_way(copy.leader, live, change_live_tables)
    return [
        *(completion.refreshing(view.name, view.owner) for view in _filled_views(plan) if repair),
        *(completion.validating(key) for keys in creator.late.values() for key in keys),
    ]


def _create(creator: creation.Creator, plan: TablesPlan, phase: Phase) -> None:
    due = [one for one in plan.definitions if one.phase is phase]
    with counting("objects to be created", due) as each:
        for definition in each:
            creator.create(definition)


def _fill(creator: creation.Creator, copy: OldCopy, old: Database, plan: TablesPlan) -> None:
    """Create the tables with their rows and indexes, which no application has to wait for."""
    live = creator.live
    _create(creator, plan, Phase.BEFORE_ROWS)
    for name, value, is_called in plan.sequences:
        live.rows(f"SELECT setval({literal(name)}, {value}, {is_called})")
    # DROP is not replicated, so subscribers still have the rows that they are about to get.
    names = [one.name for one in plan.relations]
    if live.column(_PUBLICATIONS.format(tables=literal(names))):
        live.rows(f"TRUNCATE {', '.join(plan.tables)}")
    owners.look_again(live)
    with creation.refusing(f"the rows of {some(plan.tables)}"):
        table_rows.load(copy, old, live, plan.rows)
    with owners.computing(live):
        _create(creator, plan, Phase.AFTER_ROWS)
        for one in plan.relations:
            if one.name in plan.tables:
                creator.run_with_path(one.owner, f"ANALYZE {one.name}")


def _filled_views(plan: TablesPlan) -> list[_Relation]:
    """The definitions have each materialized view after those that it reads."""
    filled = {one.name: one for one in plan.relations if one.kind == "m"}
    names = [one.subject.name for one in plan.definitions if one.entry.kind == "MATERIALIZED VIEW"]
    return [filled[name] for name in names if name in filled]


def _refresh_views(creator: creation.Creator, plan: TablesPlan) -> None:
    with counting("materialized views to be refreshed", _filled_views(plan)) as views:
        for view in views:
            with creation.refusing(f"materialized view {view.name}"):
                creator.refresh(view.name, view.owner)
