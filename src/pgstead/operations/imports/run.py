"""One run of `pgstead import`: what its steps towards the stack and its rollback both need."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field, replace
from functools import cached_property

from pgstead.agent.common.units import some
from pgstead.clusters.imports import fence
from pgstead.clusters.imports.catalog import Table
from pgstead.clusters.imports.sides import Database
from pgstead.engine.secrets.materials import IMPORT_ROLES, IMPORT_SOURCE
from pgstead.errors import PgsteadError, Refused
from pgstead.operations.imports import baseline, checks
from pgstead.operations.imports.ends import Ends
from pgstead.operations.imports.record import Moving, Record, Stage
from pgstead.operations.imports.restore import Derived
from pgstead.waiting import interruption

Say = Callable[[str], None]

CLOSED_SECONDS = 20.0
"""How long the source stays closed for a copy that does not catch up, and either side for a
statement that gets nowhere."""


@dataclass(frozen=True, slots=True)
class Imported:
    """How an import stands after a command; `seconds` is how long neither side took writes.

    `stage` is following, copied, moved, returned, cancelled or finished.
    """

    stage: str
    databases: tuple[str, ...]
    seconds: float | None = None
    notes: tuple[str, ...] = ()


@dataclass(slots=True)
class Pair:
    """Sessions in a database and in its copy. Tables that are `left` are not known to be equal."""

    moving: Moving
    source: Database
    copy: Database
    left: list[Table] = field(default_factory=list)
    derived: Derived = field(default_factory=lambda: Derived({}, {}))


@dataclass
class Run:
    """A command that continues an import."""

    ends: Ends
    record: Record
    say: Say
    notes: list[str] = field(default_factory=list)

    def __post_init__(self) -> None:
        self.ends.source = replace(self.ends.source, home=self.record.home)

    @cached_property
    def home(self) -> Database:
        """A session in the source, outside the imported databases."""
        found = self.ends.there(self.record.home)
        if found.value(checks.SYSTEM) != self.record.system:
            raise Refused(
                f"{self.ends.source} is not the server from which the import began",
                hint="give the URL of that one",
            )
        self.ends.complete_source(found)
        self.ends.remember_source()
        return found

    def _note(self, stage: Stage | None = None) -> None:
        self.record.write(self.ends.session, stage)

    def _result(self, stage: str, seconds: float | None = None) -> Imported:
        names = tuple(one.target for one in self.record.databases)
        return Imported(stage, names, seconds, tuple(dict.fromkeys(self.notes)))

    @property
    def _names(self) -> str:
        return some([one.source for one in self.record.databases])

    def _is_over(self) -> Refused:
        hints = {
            Stage.OPENING: "`pgstead import --cut-over` completes it",
            Stage.MOVED: "`pgstead import --finish` ends the import, and `--back` returns",
        }
        return Refused(
            f"the cut-over to {self.ends.session.stack.name} has taken place",
            hint=hints.get(self.record.stage, "`pgstead import --back` completes the return"),
        )

    @contextmanager
    def _in_haste(self) -> Iterator[None]:
        """While neither side takes writes."""
        patience = self.ends.patience
        usual = patience.seconds, patience.locks
        patience.seconds = patience.locks = CLOSED_SECONDS
        try:
            yield
        finally:
            patience.seconds, patience.locks = usual

    @contextmanager
    def _or_else(self, undo: Callable[[], None]) -> Iterator[None]:
        """Undo if anything fails, also by Ctrl-C: a side that was closed must serve again."""
        try:
            yield
        except BaseException:
            interruption.clear()
            vars(self).pop("home", None)  # any session may be what has failed
            self.ends.start_over()
            try:
                undo()
            except PgsteadError as error:
                self.say(f"it may still be closed ({error.message}); run the same command again")
            raise

    def _open_source(self) -> None:
        with self.home.transaction():
            for one in self.record.databases:
                fence.reopen(self.home, one.source, read_only=one.read_only)

    @contextmanager
    def _inside_source(self, one: Moving) -> Iterator[Database]:
        """The only session in a closed database of the source."""
        with ExitStack() as sessions:
            fence.unlock(self.home, one.source)
            keep = []
            try:
                source = sessions.enter_context(self.ends.source.database(one.source))
                keep.append(source.pid)
            finally:
                fence.close(self.home, one.source, keep=keep)
            yield source

    def _end(self, stage: str, seconds: float | None = None) -> Imported:
        session = self.ends.session
        session.journal.importing.clear()
        baseline.write(session, {})
        session.materials.forget(IMPORT_SOURCE)
        session.materials.forget(IMPORT_ROLES)
        session.materials.save()
        return self._result(stage, seconds)
