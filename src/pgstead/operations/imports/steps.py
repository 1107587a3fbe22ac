"""The steps of `pgstead import`: check, start, cut over, and then go back or finish.

Each step reads both sides first, so an interrupted one can be run again.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from pgstead.clusters.imports import fence
from pgstead.clusters.imports.sides import ServerError
from pgstead.errors import Refused, SpecError
from pgstead.operations.imports import checks, logins, rehearsal, restore
from pgstead.operations.imports.checks import Checked
from pgstead.operations.imports.cut_over import CutOver
from pgstead.operations.imports.ends import Ends
from pgstead.operations.imports.record import Record, Stage
from pgstead.operations.imports.run import Imported, Say
from pgstead.operations.session import open_session
from pgstead.operations.timeline.command_records import record_command


def check(
    file: Path,
    *,
    url: str | None = None,
    databases: Sequence[str] = (),
    offline: bool = False,
    trusted: bool = False,
) -> Checked:
    """Report what an import from that URL would do, and what prevents it.

    The copy is rehearsed in a temporary database, which is dropped afterwards. Where the rehearsal
    may run code of the source's roles, they have to be `trusted`.
    """
    with open_session(file) as session:
        if record := Record.read(session):
            if record.stage is not Stage.COPYING or not session.is_idle:
                raise Refused(
                    f"an import into {session.stack.name} is running, or has closed its source",
                    hint="`pgstead status` shows how far it is",
                )
            names = [f"{moving.source}={moving.target}" for moving in record.databases]
            return checks.check(Ends(session, url), names, offline=record.offline, begun=True)[0]
    with open_session(file, command="import") as session:
        ends = Ends(session, url)
        checked, record = checks.check(ends, databases, offline=offline)
        if not checked.problems:
            with session.unlocked():
                outcome = rehearsal.rehearse(ends, record.databases, trusted=trusted)
            checked.problems += outcome.problems
            checked.notes += outcome.notes
        return checked


def start(
    file: Path,
    *,
    url: str | None = None,
    databases: Sequence[str] = (),
    offline: bool = False,
    accept: Callable[[Checked], bool],
    say: Say,
) -> Imported | None:
    """Copy the databases, replicate their changes, and compare them; None if the user declined.

    An import that has begun is continued. A database is copied again if its schema has changed or
    its rows differ.
    """
    with open_session(file, command="import") as session:
        ends, record, notes = Ends(session, url), Record.read(session), []
        if record is None:
            checked, record = checks.check(ends, databases, offline=offline)
            _refuse(checked.problems)
            if not accept(checked):
                return None
            say("rehearse the copy, without rows")
            with session.unlocked():
                outcome = rehearsal.rehearse(ends, record.databases, trusted=True)
            _refuse(outcome.problems)
            notes = outcome.notes
            ends.remember_source()
            record.write(session)
        elif (offline and not record.offline) or not all(
            any(
                name in (moving.source, f"{moving.source}={moving.target}")
                for moving in record.databases
            )
            for name in databases
        ):
            raise SpecError(
                "an import with other options has begun",
                hint="`pgstead import` continues it, and `pgstead import --back` undoes it",
            )
        record_command(session, "import", aside=True)
        with _hint_to_continue():
            return Import(ends, record, say, notes).copy()


def _refuse(problems: list[str]) -> None:
    if problems:
        raise Refused("\n  ".join(("the import is not possible yet:", *problems)))


def cut_over(
    file: Path,
    *,
    url: str | None = None,
    accept: Callable[[str], bool],
    say: Say,
    force: bool = False,
) -> Imported | None:
    """Close the source, prove that the target is equal, and open it. `accept` gets a question.

    With `force`, it goes on although connected roles would lose their login or their rights.
    """
    with _open_import(file, url, say) as running:
        return _recorded(running, "--cut-over", lambda: running.cut_over(accept, force=force))


def back(
    file: Path, *, url: str | None = None, accept: Callable[[str], bool], say: Say
) -> Imported | None:
    """Return to the source with all rows written since the cut-over; before it, undo the import."""
    with _open_import(file, url, say) as running:
        step = running.back if running.record.stage.is_after_cut_over else running.cancel
        return _recorded(running, "--back", lambda: step(accept))


def finish(
    file: Path, *, url: str | None = None, accept: Callable[[str], bool], say: Say
) -> Imported | None:
    """Stay with the target, and forget the source."""
    with _open_import(file, url, say) as running:
        return _recorded(running, "--finish", lambda: running.finish(accept))


def _recorded(running: Import, option: str, step: Callable[[], Imported | None]) -> Imported | None:
    """Take a step that asks the user itself, and put it on the timeline."""
    record = record_command(running.ends.session, f"import {option}", aside=True)
    done = step()
    record["outcome"] = "declined" if done is None else "done"
    return done


@contextmanager
def _open_import(file: Path, url: str | None, say: Say) -> Iterator[Import]:
    with open_session(file, command="import") as session:
        session.must_exist()
        if (record := Record.read(session)) is None:
            raise Refused(
                f"no import into {session.stack.name} has begun",
                hint="`pgstead import --check` shows what one would do",
            )
        with _hint_to_continue():
            yield Import(Ends(session, url), record, say)


@contextmanager
def _hint_to_continue() -> Iterator[None]:
    try:
        yield
    except ServerError as error:
        first = "" if error.is_passing else "correct that, and "
        error.hint = error.hint or f"{first}run the same command again to continue"
        raise


class Import(CutOver):
    """An import that has begun."""

    def copy(self) -> Imported:
        """Make a complete copy of each database, which replicates unless the import is offline."""
        if self.record.stage.is_after_cut_over:
            raise self._already_cut_over()
        self._undo_closing()
        fence.end_outage(self.ends.here)
        self._copy_databases()
        return self._result("following" if self._followed else "copied")

    def back(self, accept: Callable[[str], bool]) -> Imported | None:
        """Return to the source, after the cut-over."""
        return self._rollback.back(accept)

    def cancel(self, accept: Callable[[str], bool]) -> Imported | None:
        """Undo an import before its cut-over.

        The source comes first: its slots must be dropped even if this cluster is broken.
        """
        self._undo_closing()
        if not accept(f"Delete the copy of {self._names}, and undo the changes in the source?"):
            return None
        for moving in self.record.databases:
            moving.copied = ""
        self._save()
        try:
            for moving in self.record.databases:
                self._unpublish_source(moving)
            self.say(f"{self.ends.source} is as it was")
        except ServerError as error:
            if "home" in vars(self) or not accept(f"{error.message}\nLeave the source as it is?"):
                raise
            self.notes += self.record.left_in_source()
        self.ends.clean_machines()
        fence.end_outage(self.ends.here)
        for moving in self.record.databases:
            restore.drop(self.ends, moving.own)
        self.notes += logins.undo_roles(self.ends, self.record)
        return self._end("cancelled")

    def finish(self, accept: Callable[[str], bool]) -> Imported | None:
        """End the import. The source stays closed, so that no forgotten client writes there."""
        if not self.record.stage.is_after_cut_over:
            raise Refused(
                "the source still serves",
                hint="`pgstead import --cut-over` comes first; `--back` undoes the import",
            )
        if self.record.stage is Stage.RETURNED:
            raise self._already_cut_over()
        if not accept(f"Forget {self.ends.source}? You cannot return with --back afterwards."):
            return None
        self._rollback.serve_again()
        if self.record.stage is Stage.OPENING:
            self._complete_opening()
            try:
                self._remove_replication()
            except ServerError as error:
                self.notes.append(error.message)
                self.notes += self.record.left_in_source()
        self.notes += self.record.closed_in_source()
        return self._end("finished")
