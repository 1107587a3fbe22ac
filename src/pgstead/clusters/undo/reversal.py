"""Reverse one transaction: read it from the copy, plan what the live rows need, and do that."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass, field, replace

from pgstead.agent.common.units import some
from pgstead.agent.postgres.lock_table import LOCK_ROOM, lock_shortage
from pgstead.clusters.imports import catalog, owners, reactions, settings
from pgstead.clusters.imports.sides import Database, ServerError, literal
from pgstead.clusters.undo import changes, completion, marks, repair, tables
from pgstead.clusters.undo.changes import CHANGE, ChangedTable, HeldCommit
from pgstead.clusters.undo.constraints import Constraints
from pgstead.clusters.undo.dependencies import OTHER_NAME
from pgstead.clusters.undo.disks import check_room, folder_of
from pgstead.clusters.undo.locks import BeforeRows, giving_way
from pgstead.clusters.undo.old_copy import OldCopy
from pgstead.clusters.undo.repair import RowChange, TableRepair
from pgstead.clusters.undo.shapes import Shape, shape_of, unquoted
from pgstead.clusters.undo.steps import Rules, Steps, find_steps, leave_due_steps, lock_steps
from pgstead.clusters.undo.tables import TablesPlan
from pgstead.errors import PgsteadError, Refused, SpecError
from pgstead.reach.work import LONGEST, PATIENCE
from pgstead.spec.nearest import suggestion
from pgstead.waiting import counting, waiting_for

type Keep = Callable[[Iterator[RowChange]], None]
"""Gets all conflicts, each time that they have been found."""

_ROOM_FACTOR = 5
"""The leader has the rows as they were sent, in four states as steps, and in the tables."""

_LOCKS_OF_A_TABLE = 24
"""For it, its indexes, and its temporary relations and their types."""

_LITTLE_MEMORY = "SET LOCAL work_mem = '4MB'; SET LOCAL maintenance_work_mem = '4MB'"
"""Sorts and hashes spill to the disk early, so the leader needs no more memory for more rows."""

_ALONE = "SELECT pg_advisory_xact_lock(hashtextextended('pgstead undo', 0))"

# An abandoned transaction would hold back VACUUM, and keep others from altering its tables.
_SESSION = f"""SET temp_file_limit = -1; SET jit = off;
SET idle_in_transaction_session_timeout = '{PATIENCE}s'; SET tcp_user_timeout = '{PATIENCE}s';
SELECT set_config(name, '1s', false) FROM pg_settings
WHERE name = 'client_connection_check_interval'"""

# Once committed, they would keep others from dropping or altering the tables.
_DROP_VIEWS = """
SELECT format('DROP VIEW %s CASCADE', string_agg(oid::regclass::text, ', ')) FROM pg_class
WHERE relnamespace = pg_my_temp_schema() AND relkind = 'v' HAVING count(*) > 0"""

_DROPPED = """
SELECT oid::regclass::text, oid IN (SELECT indrelid FROM pg_index) FROM pg_class
WHERE oid = ANY ({tables}::oid[]) AND coalesce(pg_partition_root(oid), oid) <> ALL (
  array_remove({tables}::oid[], oid)) ORDER BY 1"""

_UNLOGGED = """
SELECT oid::regclass::text FROM pg_class WHERE relkind = 'r' AND relpersistence = 'u' ORDER BY 1"""

_SEQUENCE = """
SELECT setval(seqrelid, {value}) FROM pg_sequence WHERE seqrelid = to_regclass({name})
  AND coalesce(seqincrement * ({value}::numeric - pg_sequence_last_value(seqrelid)) > 0, true)"""


class Inexact(Refused):
    """The transaction cannot be undone exactly. `table` is one that the copy has instead."""

    table: str | None = None


def _inexact(reason: str, table: str | None = None) -> Inexact:
    error = Inexact(reason)
    error.table = table
    return error


@dataclass
class Reversal:
    """An undo that is ready. `dropped` brings back tables; `notes` are sentences for the user.

    So are `warnings`, of what has failed after its commit.
    """

    copy: OldCopy
    old: Database
    live: Database
    held: HeldCommit
    steps: list[Steps] = field(default_factory=list)
    dropped: TablesPlan | None = None
    sequences: dict[str, int] = field(default_factory=dict)
    notes: list[str] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)

    def keep_columns(self, names: Sequence[str]) -> None:
        """Leave these columns as they are in updated rows. Raises `SpecError` for a wrong name."""

        def keepable(steps: Steps) -> dict[str, str]:
            usable = steps.written if steps.key else ()
            return {unquoted(name): name for name in usable if name not in steps.identifying}

        known = {name for steps in self.steps for name in keepable(steps)}
        for name in names:
            if name not in known:
                raise SpecError(
                    f"no changed table has a column {name} to keep{suggestion(name, known)}",
                    hint="its table needs a key, and the column must be in no unique constraint",
                )
        self.steps = [
            replace(steps, kept=tuple(filter(None, map(keepable(steps).get, names))))
            for steps in self.steps
        ]

    def plan(self, *, overwrite: bool, keep: Keep | None = None) -> tuple[TableRepair, ...]:
        """What would happen to the rows now. Nothing is changed or locked."""
        live = self.live
        with (
            self._refusing(),
            live.errors(),
            live.connection.transaction(force_rollback=True),
            reactions.unseen(live),
        ):
            found = self._judge(self._compare(overwrite=overwrite, lock=False))
            if keep:
                repair.save_conflicts(live, self.steps)
                self._hand_over(keep)
            return found

    def apply(
        self, *, overwrite: bool, keep: Keep | None = None
    ) -> tuple[tuple[TableRepair, ...], int]:
        """Do it, by the rows as they are now; also returns the id of this transaction."""
        live, names = self.live, [steps.shape.name for steps in self.steps]
        found: list[TableRepair] = []
        late: Sequence[completion.LateWork] = ()

        def repair_rows(before_rows: BeforeRows) -> None:
            rules = self._compare(overwrite=overwrite, lock=True)
            before_rows(names)
            with counting("the rows to be locked", self.steps) as each:
                for steps in each:
                    lock_steps(live, steps, rules)
            found[:] = self._judge(rules)
            if keep:
                repair.save_conflicts(live, self.steps)
            with waiting_for("the rows to be written", LONGEST):
                repair.write(live, self.steps)

        with self._refusing(), live.transaction(), reactions.unseen(live):
            live.rows(_ALONE)
            if self.dropped:
                rows = repair_rows if names else None
                late = tables.bring_back_tables(self.copy, self.old, live, self.dropped, rows)
            else:
                giving_way(self.copy.leader, live, repair_rows)
            for name, value in self.sequences.items():
                live.rows(_SEQUENCE.format(name=literal(name), value=value))
            xid = marks.mark_undone(live, self.held.xid)
            for statement in live.column(_DROP_VIEWS):
                live.rows(statement)
        try:
            if keep and names:
                self._hand_over(keep)
        except PgsteadError as error:
            self.warnings.append(f"not all conflicts were saved: {error.message}")
        with suppress(ServerError):
            live.rows("DISCARD TEMP")
        self.warnings += completion.complete(live, late)
        return tuple(found), xid

    def _hand_over(self, keep: Keep) -> None:
        with closing(repair.saved_conflicts(self.live, self.steps)) as conflicts:
            keep(conflicts)

    def _compare(self, *, overwrite: bool, lock: bool) -> Rules:
        """Find the steps. That takes longest, and locks no row yet."""
        live = self.live
        rules = Rules(self.held.horizon, marks.undone_by(live, self.held.xid), overwrite, lock)
        if not self.steps:
            return rules
        # The columns, and what code they have, may have changed while the user was asked.
        names = ", ".join(f"ONLY {steps.shape.name}" for steps in self.steps)
        live.rows(f"LOCK {names} IN {'ROW EXCLUSIVE' if lock else 'ACCESS SHARE'} MODE")
        owners.look_again(live)
        live.rows(_LITTLE_MEMORY)
        with counting("the rows to be compared", self.steps) as each:
            for steps in each:
                if shape_of(live, steps.shape.oid) != steps.shape:
                    raise Refused(f"{steps.shape.name} was just altered", hint="run it again")
                find_steps(live, steps, rules)
        return rules

    def _judge(self, rules: Rules) -> tuple[TableRepair, ...]:
        live = self.live
        with waiting_for("the constraints to be checked", LONGEST):
            Constraints(live, self.steps, rules).mark_conflicts()
            if rules.earlier is not None and not rules.overwrite:
                for steps in self.steps:
                    leave_due_steps(live, steps, rules.earlier)
            return repair.summary(live, self.steps)

    @contextmanager
    def _refusing(self) -> Iterator[None]:
        """Classes 22 and 23 are values that a type or a constraint does not take.

        Class 42 is for a name that is gone, as in a value of the type regclass.
        """
        try:
            yield
        except ServerError as error:
            if not (error.code or "").startswith(("22", "23", "42")) or not self.steps:
                raise
            reason = error.message.removeprefix(f"{self.live.title}: ")
            roots = [steps.shape.root for steps in self.steps]
            named = next((name for name in roots if f'"{name.rpartition(".")[2]}"' in reason), None)
            raise _inexact(f"its rows no longer fit: {reason}", named or roots[0]) from None


@contextmanager
def live_session(copy: OldCopy, old: Database) -> Iterator[Database]:
    """One in the leader's same database. Indexes and checks compute as for the application."""
    with copy.leader.database(_live_name(copy, old)) as live:
        live.rows(_SESSION)
        defaults = settings.defaults(copy.leader, live)
        live.computing = settings.computing(defaults.of_role(settings.writer(live, defaults)), live)
        yield live


@contextmanager
def reversal(
    copy: OldCopy, database: int, xid: int, files: Sequence[int] | None, removed: Sequence[int]
) -> Iterator[Reversal]:
    """Read the transaction that the copy holds. Raises `Refused`, or `Inexact` with its reason."""
    name = database_name(copy, database)
    with ExitStack() as sessions:
        old = sessions.enter_context(copy.database(name))
        live = sessions.enter_context(live_session(copy, old))
        undo = Reversal(copy, old, live, changes.held_commit(old, xid, files, removed))
        dropped = changes.dropped_tables(old, undo.held)
        changed = _changed_tables(undo, dropped)
        _check_locks(live, len(changed))
        if earlier := marks.undone_by(live, xid):
            undo.notes.append(f"transaction {earlier} has undone it already")
            undo.notes += completion.left_over(old, live) if dropped else ()
        elif dropped:
            _plan_dropped(undo, dropped)
        if changed or not dropped:
            before = _read_before(undo, changed)
            undo.old = sessions.enter_context(copy.database(name))
            _read_after(undo, changed, before, drops=bool(dropped))
        if undo.steps and undo.dropped and undo.dropped.has_long_locks:
            undo.notes.append("writers of the rows that are set back wait for those readings too")
        yield undo


def _plan_dropped(undo: Reversal, dropped: list[int]) -> None:
    """A script of `pg_dump --clean` drops a table's keys in transactions of their own."""
    found = undo.old.rows(_DROPPED.format(tables=literal(dropped)))
    try:
        undo.dropped = tables.plan_tables(
            undo.copy, undo.old, undo.live, dropped, dropped_by=undo.held.xid
        )
    except Refused as error:
        if error.hint and OTHER_NAME in error.hint:
            named = [name for name, _ in found if name in error.message]
            raise _inexact(error.message, (*named, found[0][0])[0]) from None
        raise
    if bare := [name for name, has_index in found if not has_index]:
        undo.notes.append(
            f"{some(bare)} had neither a key nor an index by then; if an earlier transaction"
            " dropped those, `pgstead restore --table` brings a table back from before that"
        )


def _check_locks(live: Database, tables_written: int) -> None:
    """A full table of locks would fail the statements of other sessions too."""
    if shortage := lock_shortage(_LOCKS_OF_A_TABLE * tables_written, live.value(LOCK_ROOM)):
        raise Refused(
            f"an undo in {tables_written:,} tables needs {shortage}",
            hint="nothing was changed; set that parameter in the stack file, and run `pgstead up`",
        )


def database_name(copy: OldCopy, database: int) -> str:
    """The name that the database with this OID has in the copy."""
    with copy.side.database("postgres") as server:
        name = server.value(f"SELECT datname FROM pg_database WHERE oid = {database}")
    if name is None:
        raise _inexact("it has changed no rows")
    return str(name)


def _live_name(copy: OldCopy, old: Database) -> str:
    """The database may have been renamed, or dropped and brought back."""
    name = old.connection.info.dbname
    database = old.value("SELECT oid FROM pg_database WHERE datname = current_database()")
    asked = (
        f"SELECT datname FROM pg_database WHERE oid = {database} OR datname = {literal(name)}"
        f" ORDER BY oid <> {database}"
    )
    with copy.leader.database("postgres") as server:
        found = server.value(asked)
    if found is None:
        raise Refused(f"database {name} no longer exists", hint="`pgstead undo` lists its drop")
    return str(found)


def _changed_tables(undo: Reversal, dropped: list[int]) -> list[ChangedTable]:
    """The tables that it keeps, and has written to."""
    old, held = undo.old, undo.held
    if changes.changes_large_objects(old, held):
        raise _inexact("it has changed or deleted large objects")
    found = []
    for oid, name, rewritten in changes.written_tables(old, held):
        if oid not in dropped and (shape := shape_of(old, oid)):
            found.append(ChangedTable(shape, _live_shape(undo.live, oid, name), rewritten))
    if (
        dropped
        and not found
        and (altered := changes.tables_with_column_changes(old, held, dropped))
    ):
        raise _inexact(f"it has also changed the columns of {some(altered)}", altered[0])
    return found


def _live_shape(live: Database, oid: int, name: str) -> Shape | None:
    """The table may have been renamed, or dropped and brought back."""
    same_name = live.value(f"SELECT coalesce(to_regclass({literal(name)}), 0)::oid::int8")
    return shape_of(live, oid) or shape_of(live, same_name)


def _read_before(undo: Reversal, changed: Sequence[ChangedTable]) -> catalog.Schema:
    """Read what is needed of the data before the transaction, and commit that in the copy."""
    old, held = undo.old, undo.held
    if unlogged := old.column(_UNLOGGED):
        undo.notes.append(
            f"what it may have done to unlogged tables is not undone: {some(unlogged)}"
        )
    if undo.dropped:
        undo.dropped = tables.keep_rows(old, undo.dropped)
    schema = catalog.schema(old)
    undo.sequences = changes.restarted_sequences(old, held)
    with counting("the rows before the transaction to be read", changed) as each:
        for table in each:
            changes.read_before(old, held, table)
    changes.commit(old)
    return schema


def _read_after(
    undo: Reversal, changed: Sequence[ChangedTable], before: catalog.Schema, *, drops: bool
) -> None:
    """Find the rows that differ, and send them to the leader."""
    _compare_definitions(undo, before, drops=drops)
    sizes: dict[int, int] = {}
    with counting("the rows after the transaction to be read", changed) as each:
        for table in each:
            after = shape_of(undo.old, table.shape.oid)
            if after is None or not after.has_columns_of(table.shape):
                raise _inexact(
                    f"it has changed the columns of {table.shape.name}", table.shape.root
                )
            if size := changes.read_after(undo.old, undo.held, table, after.name):
                sizes[table.shape.oid] = size
    if not sizes and not drops:
        raise _inexact("; ".join(("it has changed no rows", *undo.notes)))
    sending = [(table, _steps_for(table)) for table in changed if table.shape.oid in sizes]
    total = sum(sizes.values())
    check_room(undo.copy, undo.live, {folder_of(undo.live): _ROOM_FACTOR * total}, total)
    with counting("the changed rows to be sent to the leader", sending) as pairs:
        for table, steps in pairs:
            with undo.live.transaction(), reactions.unseen(undo.live):
                undo.live.rows(f"CREATE TABLE {steps.changes} ({CHANGE})")
                undo.copy.send(undo.old, f"TABLE {table.changes}", undo.live, steps.changes)
                undo.live.rows(f"ANALYZE {steps.changes} (writer)")
            undo.steps.append(steps)


def _steps_for(table: ChangedTable) -> Steps:
    name, root = table.shape.name, table.shape.root
    if table.live is None:
        raise _inexact(f"{name} was dropped since", root)
    if not table.live.has_columns_of(table.shape):
        raise _inexact(f"the columns of {name} were changed since", root)
    return Steps(table.live, table.key)


def _compare_definitions(undo: Reversal, before: catalog.Schema, *, drops: bool) -> None:
    """Refuse a change of columns, which may have lost values. Other changes get a note."""
    after = catalog.schema(undo.old)
    differing = [one for one in before.differences(after) if one in after.objects or not drops]
    for name in differing:
        table = name.removeprefix("columns of ")
        if table != name and name in before.objects and name in after.objects:
            raise _inexact(f"it has changed the {name}", table)
    if named := [name for name in differing if not name.startswith("columns of ")]:
        undo.notes.append(f"what it did to these definitions is not undone: {some(named, 10)}")
    elif before.digest != after.digest and not drops:
        undo.notes.append("what it did to definitions or privileges is not undone")
