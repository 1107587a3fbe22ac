"""The history of a stack: who changed it and when, step by step."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any, Protocol

import sqlalchemy as sa

from pgstead.engine.state.database import Database
from pgstead.engine.state.lock import OwnLocking, is_free, this_process
from pgstead.engine.state.tables import applies, steps
from pgstead.errors import StateError

KEPT_APPLIES = 200
"""The history keeps so many applies."""


@dataclass(frozen=True, slots=True)
class ApplyEntry:
    """One apply.

    `outcome` is that of `end_apply`, or `running`, or `interrupted` if it never ended. Times are in
    UTC.
    """

    id: int
    command: str
    by: str
    started: datetime
    ended: datetime | None
    outcome: str
    summary: str


@dataclass(frozen=True, slots=True)
class StepEntry:
    """One step of an apply; `error` is None if it was successful or has not ended."""

    id: int
    resource: str
    title: str
    started: datetime
    ended: datetime | None
    error: str | None


_END_APPLY = (
    sa.update(applies)
    .where(applies.c.id == sa.bindparam("of"))
    .values(ended=sa.bindparam("at"), outcome=sa.bindparam("what"), summary=sa.bindparam("text"))
)
_END_STEP = (
    sa.update(steps)
    .where(steps.c.id == sa.bindparam("of"))
    .values(ended=sa.bindparam("at"), error=sa.bindparam("text"))
)
_STEPS = sa.select(steps).where(steps.c.apply == sa.bindparam("of")).order_by(steps.c.id)


class OnWrite(Protocol):
    """Hears of changes that others must learn: `at_once`, or before the next step."""

    def __call__(self, *, at_once: bool) -> None:
        """Raises `StateError` if the change cannot be passed on."""


class History:
    """The applies of one stack, as rows. All methods raise `StateError`."""

    def __init__(self, database: Database, stack: str, *, writable: bool) -> None:
        self.database = database
        self.stack = stack
        self.writable = writable
        self.locking: OwnLocking | None = None
        self.before_write: Callable[[], None] | None = None
        self._begun: dict[tuple[sa.Table, int], Mapping[str, object]] = {}
        self.on_write: OnWrite | None = None

    def written(self, *, at_once: bool = False) -> None:
        """Tell whoever shares the state with the machines that it has changed."""
        if self.on_write is not None:
            self.on_write(at_once=at_once)

    def begin_apply(self, command: str) -> int:
        """Begin an apply; gives its number. Deletes applies beyond `KEPT_APPLIES`."""
        self.check_writable()
        holder = this_process(command)
        row = {"stack": self.stack, "command": command, "by": f"{holder.user}@{holder.host}"}
        number = self._begin(applies, row)
        self._drop_old_applies()
        self.written()
        return number

    def end_apply(self, number: int, outcome: str, summary: str = "") -> None:
        """Record how an apply ended: `done`, `failed`, `interrupted`, ..."""
        self.check_writable()
        number = self._current(applies, number)
        self.database.write(
            _END_APPLY, of=number, at=timestamp(), what=outcome, text=_clean(summary)
        )
        self.written()

    def step_started(self, apply: int, resource: str, title: str) -> int:
        """Begin a step of an apply; gives its number."""
        self.check_writable()
        row = {"resource": resource, "title": title}
        return self._begin(steps, row, apply=self._current(applies, apply))

    def step_ended(self, number: int, error: str | None = None) -> None:
        """Record that a step ended, and its error, which must not contain secrets."""
        self.check_writable()
        number = self._current(steps, number)
        self.database.write(_END_STEP, of=number, at=timestamp(), text=_clean(error))

    def _begin(self, table: sa.Table, row: Mapping[str, object], **more: int) -> int:
        row = {**row, "started": timestamp()}
        number = self.database.insert(sa.insert(table), **row, **more)
        self._begun[table, number] = row
        return number

    def _current(self, table: sa.Table, number: int) -> int:
        """A working copy's rows get new numbers when it takes up another computer's changes."""
        row = self._begun.get((table, number))
        if row is None or self.locking is None:
            return number
        found = self.database.read(sa.select(table.c.id).filter_by(**row))
        return int(found[-1].id) if found else number

    def history(self, limit: int = 20) -> list[ApplyEntry]:
        """The latest applies, newest first."""
        mine = sa.select(applies).where(applies.c.stack == self.stack)
        rows = self.database.read(mine.order_by(applies.c.id.desc()).limit(limit))
        running = self._running(rows)
        return [_entry(row, running) for row in rows]

    def steps(self, apply: int) -> list[StepEntry]:
        """The steps of an apply, in the order they began."""
        return [_step(row) for row in self.database.read(_STEPS, of=apply)]

    def check_writable(self) -> None:
        """Raise `StateError` if there is no state yet, or its lock cannot be taken again."""
        if not self.writable:
            raise StateError(f"stack {self.stack!r} has no state yet")
        if self.before_write is not None:
            self.before_write()

    def is_idle(self) -> bool:
        """Whether no command works on the stack."""
        return is_free(self)

    def _running(self, rows: Sequence[sa.Row[Any]]) -> int | None:
        """The running apply: the latest one without an end, if a command is at work."""
        unended = [row.id for row in rows if not row.ended]
        return unended[0] if unended and not self.is_idle() else None

    def _drop_old_applies(self) -> None:
        ids = sa.select(applies.c.id).where(applies.c.stack == self.stack)
        old = self.database.read(ids.order_by(applies.c.id.desc()).offset(KEPT_APPLIES))
        if not old:
            return
        numbers = [row.id for row in old]
        with self.database.transaction() as connection:
            connection.execute(sa.delete(steps).where(steps.c.apply.in_(numbers)))
            connection.execute(sa.delete(applies).where(applies.c.id.in_(numbers)))


def timestamp() -> str:
    """Now, in the format of the state's tables."""
    return datetime.now(UTC).isoformat(timespec="milliseconds")


def _clean(text: str | None) -> str | None:
    """Text that any database accepts: error messages of servers may contain any bytes."""
    return text and text.replace("\0", "").encode("utf-8", "replace").decode()


def _entry(row: sa.Row[Any], running: int | None) -> ApplyEntry:
    going = "running" if row.id == running else "interrupted"
    return ApplyEntry(
        id=row.id,
        command=row.command,
        by=row.by,
        started=datetime.fromisoformat(row.started),
        ended=_ended(row),
        outcome=row.outcome if row.ended else going,
        summary=row.summary or "",
    )


def _step(row: sa.Row[Any]) -> StepEntry:
    started = datetime.fromisoformat(row.started)
    return StepEntry(row.id, row.resource, row.title, started, _ended(row), row.error)


def _ended(row: sa.Row[Any]) -> datetime | None:
    return datetime.fromisoformat(row.ended) if row.ended else None
