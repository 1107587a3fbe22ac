"""One run of `pgstead import`: what its steps towards the stack and its rollback both need."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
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

Say = Callable[[str], None]

CLOSED_SECONDS = 20.0
"""How long the source stays closed for a copy that does not catch up, and either side for a
statement that makes no progress."""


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
        server = self.ends.there(self.record.home)
        if server.value(checks.SYSTEM) != self.record.system:
            raise Refused(
                f"{self.ends.source} is not the server from which the import began",
                hint="give the URL of that one",
            )
        self.ends.complete_source(server)
        self.ends.remember_source()
        return server

    def _save(self, stage: Stage | None = None) -> None:
        self.record.write(self.ends.session, stage)

    def _result(self, stage: str, seconds: float | None = None) -> Imported:
        names = tuple(moving.target for moving in self.record.databases)
        return Imported(stage, names, seconds, tuple(dict.fromkeys(self.notes)))

    @property
    def _names(self) -> str:
        return some([moving.source for moving in self.record.databases])

    def _already_cut_over(self) -> Refused:
        hints = {
            Stage.OPENING: "`pgstead import --cut-over` completes it",
            Stage.MOVED: "`pgstead import --finish` ends the import, and `--back` returns",
        }
        return Refused(
            f"the cut-over to {self.ends.session.stack.name} has taken place",
            hint=hints.get(self.record.stage, "`pgstead import --back` completes the return"),
        )

    @contextmanager
    def _short_timeouts(self) -> Iterator[None]:
        """Limit statements and lock waits to `CLOSED_SECONDS`, while neither side takes writes."""
        patience = self.ends.patience
        usual = patience.seconds, patience.locks
        patience.seconds = patience.locks = CLOSED_SECONDS
        try:
            yield
        finally:
            patience.seconds, patience.locks = usual

    def _undo_on_failure(self, undo: Callable[[], None]) -> AbstractContextManager[None]:
        """A side that was closed must serve again, so the user is told if `undo` fails too."""

        def undo_or_warn() -> None:
            vars(self).pop("home", None)  # any session may be what has failed
            try:
                undo()
            except PgsteadError as error:
                self.say(f"it may still be closed ({error.message}); run the same command again")

        return self.ends.undo_on_failure(undo_or_warn)

    def _open_source(self) -> None:
        with self.home.transaction():
            for moving in self.record.databases:
                fence.reopen(self.home, moving.source, read_only=moving.read_only)

    @contextmanager
    def _inside_source(self, moving: Moving) -> Iterator[Database]:
        """The only session in a closed database of the source."""
        with ExitStack() as sessions:
            fence.unlock(self.home, moving.source)
            keep = []
            try:
                source = sessions.enter_context(self.ends.source.database(moving.source))
                keep.append(source.pid)
            finally:
                fence.close(self.home, moving.source, keep=keep)
            yield source

    def _end(self, stage: str, seconds: float | None = None) -> Imported:
        session = self.ends.session
        session.journal.importing.clear()
        baseline.write(session, {})
        session.materials.forget(IMPORT_SOURCE)
        session.materials.forget(IMPORT_ROLES)
        session.materials.save()
        return self._result(stage, seconds)
