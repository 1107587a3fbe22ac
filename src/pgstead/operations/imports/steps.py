"""The steps of an import. Each looks at both sides first, so an interrupted one can be run again.

A database is copied under a name of pgstead's own, and gets its real name at the cut-over. So no
application can write to a half-made copy, and nothing of the user's is overwritten.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from functools import cached_property
from pathlib import Path

from pgstead.agent.common.sql import quote_ident
from pgstead.agent.common.units import counted, some
from pgstead.clusters.backups.calls import LONGEST
from pgstead.clusters.imports import (
    catalog,
    contents,
    cron,
    extensions,
    fence,
    properties,
    replication,
    settings,
)
from pgstead.clusters.imports.catalog import Table
from pgstead.clusters.imports.sides import Database, ServerError
from pgstead.errors import PgsteadError, Refused, SpecError
from pgstead.operations.imports import checks, logins, rehearsal, restore
from pgstead.operations.imports.checks import Checked
from pgstead.operations.imports.ends import Ends
from pgstead.operations.imports.record import Moving, Record, Stage
from pgstead.operations.imports.restore import has_database
from pgstead.operations.imports.rollback import Rollback
from pgstead.operations.imports.run import CLOSED_SECONDS, Imported, Pair, Run, Say
from pgstead.operations.session import open_session
from pgstead.waiting import waiting_for

AGAIN = "the source serves as before; `pgstead import` copies the database again"

_TIMELINE = "SELECT left(pg_walfile_name(pg_current_wal_lsn()), 8)"


def check(
    file: Path,
    *,
    url: str | None = None,
    databases: Sequence[str] = (),
    offline: bool = False,
    trusted: bool = False,
) -> Checked:
    """What an import from that URL would do, and what is in its way.

    It rehearses the copy in a throwaway database, and leaves nothing. Where that may run code of
    the source's roles, they have to be `trusted`.
    """
    with open_session(file) as session:
        if record := Record.read(session):
            if record.stage is not Stage.COPYING or not session.is_idle:
                raise Refused(
                    f"an import into {session.stack.name} is running, or has closed its source",
                    hint="`pgstead status` shows how far it is",
                )
            names = [f"{one.source}={one.target}" for one in record.databases]
            return checks.check(Ends(session, url), names, offline=record.offline, begun=True)[0]
    with open_session(file, command="import") as session:
        ends = Ends(session, url)
        checked, record = checks.check(ends, databases, offline=offline)
        if not checked.problems:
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
    """Copy the databases, follow them, and compare them; None if the user declined.

    It continues an import that has begun, and copies again what has changed its schema or differs.
    """
    with open_session(file, command="import") as session:
        ends, record, notes = Ends(session, url), Record.read(session), []
        if record is None:
            checked, record = checks.check(ends, databases, offline=offline)
            _refuse(checked.problems)
            if not accept(checked):
                return None
            say("rehearse the copy, without rows")
            outcome = rehearsal.rehearse(ends, record.databases, trusted=True)
            _refuse(outcome.problems)
            notes = outcome.notes
            ends.remember_source()
            record.write(session)
        elif (offline and not record.offline) or not all(
            any(name in (one.source, f"{one.source}={one.target}") for one in record.databases)
            for name in databases
        ):
            raise SpecError(
                "an import with other options has begun",
                hint="`pgstead import` continues it, and `pgstead import --back` undoes it",
            )
        with _continuable():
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
    with _begun(file, url, say) as begun:
        return begun.cut_over(accept, force=force)


def back(
    file: Path, *, url: str | None = None, accept: Callable[[str], bool], say: Say
) -> Imported | None:
    """Return to the source with all rows written since the cut-over; before it, undo the import."""
    with _begun(file, url, say) as begun:
        return begun.back(accept) if begun.record.stage.is_after_cut_over else begun.cancel(accept)


def finish(
    file: Path, *, url: str | None = None, accept: Callable[[str], bool], say: Say
) -> Imported | None:
    """Stay with the target, and forget the source."""
    with _begun(file, url, say) as begun:
        return begun.finish(accept)


@contextmanager
def _begun(file: Path, url: str | None, say: Say) -> Iterator[Import]:
    with open_session(file, command="import") as session:
        session.must_exist()
        if (record := Record.read(session)) is None:
            raise Refused(
                f"no import into {session.stack.name} has begun",
                hint="`pgstead import --check` shows what one would do",
            )
        with _continuable():
            yield Import(Ends(session, url), record, say)


@contextmanager
def _continuable() -> Iterator[None]:
    try:
        yield
    except ServerError as error:
        first = "" if error.is_passing else "correct that, and "
        error.hint = error.hint or f"{first}run the same command again to continue"
        raise


def _changed(names: list[str]) -> str:
    return f"its schema has changed ({some(names) or 'a definition, privilege or comment'})"


class Import(Run):
    """An import that has begun."""

    @contextmanager
    def _pair(self, one: Moving) -> Iterator[Pair]:
        # A failed cut-over has closed the copy, and given it the source's settings.
        self.ends.here.rows(f"ALTER DATABASE {one.own} RESET ALL")
        fence.unlock(self.ends.here, one.own)
        with (
            self.ends.source.database(one.source) as source,
            self.ends.copy(one.own) as copy,
        ):
            derived = restore.Derived.read(self.ends, source)
            copy.computing = settings.computing(derived.of_rows, copy)
            yield Pair(one, source, copy, derived=derived)

    # -- copying

    def copy(self) -> Imported:
        """Have a whole copy of each database, which follows unless the import is offline."""
        if self.record.stage.is_after_cut_over:
            raise self._is_over()
        self._reopen()
        fence.end_outage(self.ends.here)
        self._not_set(logins.copy_roles(self.ends, self.home, self.record))
        for one in self.record.databases:
            if reason := self._why_not_whole(one):
                if one.copied:
                    self.say(f"{one.source}: {reason}, so it is copied again")
                with self._or_else(self.ends.clean_machines):  # which ends a running dump
                    self._copy(one)
                if reason := self._why_not_whole(one):
                    raise Refused(f"{one.source}: {reason}", hint=AGAIN)
        follows = any(one.follows for one in self.record.databases)
        return self._result("following" if follows else "copied")

    def _not_set(self, settings: list[str]) -> None:
        if settings:
            self.notes.append(f"these settings were not copied: {some(settings)}")

    def _why_not_whole(self, one: Moving) -> str:
        if not one.copied or not has_database(self.ends.here, one.own):
            return "its copy is missing"
        with self._pair(one) as pair:
            return self._follow_and_compare(pair, of_copy=True)

    def _copy(self, one: Moving) -> None:
        ends = self.ends
        one.copied = ""
        self._note()
        ends.clean_machines()
        self._release_source(one)
        restore.drop(ends, one.own)
        with ends.source.database(one.source) as source, ExitStack() as holding:
            tables = [] if self.record.offline else catalog.tables(source)
            followed = checks.to_follow(source, tables)
            one.identities = {t.name: t.identity for t in followed if t.needs_identity}
            one.follows = bool(followed)
            self._note()
            restore.create(ends, source, one.own, one.target)
            derived = restore.Derived.read(ends, source)
            if followed:
                self.say(f"{one.source}: publish {counted(len(followed), 'table')}")
                replication.publish(source, followed)
                first = replication.first_snapshot(ends.source, one.source, one.own)
                snapshot = holding.enter_context(first)
                with source.snapshot(snapshot):
                    schema = self._schema_to_copy(source, one)
            else:
                holding.enter_context(source.snapshot())
                snapshot = source.value("SELECT pg_export_snapshot()")
                schema = self._schema_to_copy(source, one)
            with ends.copy(one.own) as copy:
                steps = restore.Restore(ends, one.source, copy, derived)
                self.say(f"{one.source}: dump, and restore the schema")
                steps.dump(source, snapshot)
                self.say(f"{one.source}: restore rows and indexes")
                steps.load(extensions.owners(source))
                differing = schema.differences(catalog.schema(copy))
                if differing := differing or extensions.other_operators(source, copy):
                    raise Refused(
                        f"{one.source}: the copy's schema differs from the source's:"
                        f" {some(differing)}",
                        hint="the source serves as before; `pgstead import --back` undoes the"
                        " import",
                    )
                if followed:
                    replication.subscribe(source, copy, one.own, ends.subscribed(one.source))
        one.copied, one.timeline = schema.digest, ends.here.value(_TIMELINE)
        self._note()

    def _schema_to_copy(self, source: Database, one: Moving) -> catalog.Schema:
        """Roles may have added code since the question, and a second copy has none."""
        subscriber = self.ends.here.major if one.follows else 0
        for warning in checks.code_warnings(source, one.source, subscriber):
            self.say(warning)
        return catalog.schema(source)

    def _follow_and_compare(self, pair: Pair, *, of_copy: bool = False) -> str:
        """Why the copy is of no use; empty if all that it follows is equal. Writes go on.

        `of_copy` is for `_schema_change`.
        """
        one, source, copy = pair.moving, pair.source, pair.copy
        if changed := self._schema_change(pair, of_copy=of_copy) or self._settings_change(pair):
            return changed
        if damaged := contents.damaged_sequences(copy):
            return f"a failover has damaged the copy of {some(damaged)}"
        tables, followed = catalog.tables(source), catalog.published(source)
        pair.left = [table for table in tables if table.name not in followed]
        if not one.follows:
            return ""
        slot = replication.slot(source, one.own)
        if slot is None or slot.lost:
            return "the source has lost the import's slot"
        replication.follow(copy, one.own, self.ends.subscribed(one.source))
        self.say(f"{one.source}: catch up, and compare {counted(len(followed), 'table')}")
        try:
            replication.catch_up(source, copy, one.own)
        except replication.Stalled:
            if self.ends.here.value(_TIMELINE) == one.timeline:
                raise
            return "it has lost changes in a failover"
        return self._compare(pair, [each for each in tables if each.name in followed])

    def _compare(self, pair: Pair, tables: list[Table]) -> str:
        one, source, copy = pair.moving, pair.source, pair.copy
        with self.ends.source.database(one.source) as locker:
            for table in tables:
                with waiting_for(f"the comparison of {table.name}", LONGEST):
                    equal = replication.is_equal_now(source, locker, copy, one.own, table)
                if equal is None:
                    pair.left.append(table)
                    self.notes.append(
                        f"{one.source}: {table.name} is too busy to be compared while it is written"
                        " to; the cut-over reads it"
                    )
                elif not equal:
                    return f"the rows of {table.name} differ"
        return ""

    def _schema_change(self, pair: Pair, *, of_copy: bool) -> str:
        """What has changed in the source's schema since it was copied, or in that `of_copy`."""
        now = catalog.schema(pair.source)
        is_same = now.digest == pair.moving.copied
        if is_same and not of_copy:
            return ""
        with pair.copy.connection.transaction(force_rollback=True):
            replication.tighten(pair.copy)
            names = now.differences(catalog.schema(pair.copy))
        if is_same and not names:
            return ""
        return _changed(names)

    def _settings_change(self, pair: Pair) -> str:
        """Why stored values are out of date, if the source's settings have changed since."""
        if not settings.is_computing_shared(pair.copy):
            if catalog.computes_with_functions(pair.source):
                return "settings have changed with which its indexes or columns are computed"
            settings.share_computing(pair.copy)
        return ""

    def _release_source(self, one: Moving) -> None:
        """Undo what was changed in a database of the source, which must let pgstead in."""
        if not one.follows:
            return
        replication.drop_slots(self.home, one.own)
        if has_database(self.home, one.source):
            with self.ends.source.database(one.source) as source:
                replication.unpublish(source, one.identities)

    # -- the cut-over

    def cut_over(self, accept: Callable[[str], bool], *, force: bool = False) -> Imported | None:
        """Writes stop only for what does not grow with the followed tables."""
        seconds = None
        if self.record.stage in (Stage.RETURNING, Stage.RETURNED):
            raise self._is_over()
        if self.record.stage is Stage.OPENING and self._is_in_doubt():
            self._note(Stage.CLOSING)
        if not self.record.stage.is_after_cut_over:
            self._reopen()
            self._rollback.warn()
            if not accept(f"Close {self._names} on {self.ends.source}, and open the copy here?"):
                return None
            seconds = self._move(force=force)
        if self.record.stage is Stage.OPENING:
            self._open()
            self._tidy()
            self._note(Stage.MOVED)
        if any(cron.lacks_scheduler(self.ends.here, one.target) for one in self.record.databases):
            self.notes.append("pg_cron runs no jobs here until a switchover, or a restart")
        return self._result("moved", seconds)

    def _is_in_doubt(self) -> bool:
        """Whether a failover came between the comparison and the opening: it may have lost rows."""
        here = self.ends.here
        return all(
            has_database(here, one.own) and one.timeline != here.value(_TIMELINE)
            for one in self.record.databases
        )

    def _move(self, *, force: bool) -> float:
        """The sessions last from the comparison on: a failover of either side ends them."""
        ends, moving = self.ends, self.record.databases
        self._admit(force=force)
        with ExitStack() as sessions:
            for one in moving:
                if not one.copied or not has_database(ends.here, one.own):
                    raise Refused(f"{one.source} is not copied yet", hint="run `pgstead import`")
            pairs = [sessions.enter_context(self._pair(one)) for one in moving]
            for pair in pairs:
                if reason := self._follow_and_compare(pair):
                    raise Refused(f"{pair.moving.source}: {reason}", hint=AGAIN)
                pair.moving.timeline = pair.copy.value(_TIMELINE)
            wanted = [self._prepare(pair) for pair in pairs]
            self.notes += self._admit(force=force)  # the comparison may have taken hours
            self._rollback.prepare(pairs)
            for pair in (one for one in pairs if one.moving.follows):
                replication.catch_up(pair.source, pair.copy, pair.moving.own)
            self._note(Stage.CLOSING)
            with self._in_haste(), self._or_else(self._reopen):
                self._rollback.pause_subscriptions(pairs)
                fence.note_outage(ends.here)
                self.say(f"close {self._names} on {ends.source}")
                began = time.monotonic()
                for pair in pairs:
                    fence.close(self.home, pair.moving.source, keep=[pair.source.pid])
                for pair in pairs:
                    self._complete(pair)
                for one, like in zip(moving, wanted, strict=True):
                    superuser = ends.servers.access.superuser.name
                    self._not_set(properties.give(ends.here, one.own, like, superuser))
                for pair in pairs:
                    fence.close(ends.here, pair.moving.own, keep=[pair.copy.pid])
                self._note(Stage.OPENING)
        with self._in_haste():
            self._rename(moving)
        return time.monotonic() - began

    def _admit(self, *, force: bool) -> list[str]:
        self._not_set(logins.copy_roles(self.ends, self.home, self.record))
        return logins.must_admit(self.ends, self.home, self.record, force=force)

    def _prepare(self, pair: Pair) -> properties.Properties:
        """Everything that can be done while the source still serves."""
        one, here = pair.moving, self.ends.here
        if staying := fence.staying(self.home, one.source):
            raise Refused(
                f"{one.source}: the login cannot end the sessions of {some(staying)}",
                hint="end them, or GRANT pg_signal_backend to the login",
            )
        fence.refuse_prepared(self.home, one.source, older=fence.LEAVING_SECONDS)
        if one.follows and pair.derived.views:
            try:
                replication.halt(pair.copy, one.own)
                self._copy_unfollowed(pair)
                self._refresh(pair)
            finally:
                replication.follow(pair.copy, one.own, self.ends.subscribed(one.source))
        if has_database(here, one.target):
            self._drop_if_empty(one.target)
        like = properties.read(pair.source, self.ends.source, self.ends.target)
        one.read_only = fence.is_read_only(self.home, one.source)
        one.connection_limit = like.connection_limit
        return like

    def _copy_unfollowed(self, pair: Pair) -> None:
        """Materialized views may read tables that have stood still since the first copy."""
        followed = catalog.published(pair.source)
        if tables := [table for table in pair.left if table.name not in followed]:
            with pair.source.snapshot(), waiting_for("the tables that are not followed", LONGEST):
                copied = contents.make_equal(pair.source, pair.copy, tables)
            self.notes += (f"{pair.moving.target}: {note}" for note in copied.notes)

    def _refresh(self, pair: Pair) -> None:
        """The copy must not follow meanwhile, since its tables then lack their policies."""
        if views := pair.derived.views:
            self.say(f"{pair.moving.source}: refresh {some(views)}")
            with replication.finding_functions(pair.copy), waiting_for("the refresh", LONGEST):
                restore.refresh(pair.copy, pair.derived)

    def _drop_if_empty(self, name: str) -> None:
        here = self.ends.here
        fence.unlock(here, name)
        read_only = fence.is_read_only(here, name)
        with self.ends.target.database(name) as database:
            if not (thing := catalog.holds(database)):
                fence.close(here, name, keep=[database.pid])
                if thing := catalog.holds(database):
                    fence.reopen(here, name, read_only=read_only)
                else:
                    cron.dismiss(database)
        if thing:
            raise Refused(
                f"the target's database {name} is not empty any more: it has {thing}",
                hint="the source serves as before; drop or rename that database",
            )
        here.rows(f"DROP DATABASE {quote_ident(name)} WITH (FORCE)")

    def _complete(self, pair: Pair) -> None:
        """Bring a copy up to its closed source, and prove that nothing is left out."""
        one, source, copy = pair.moving, pair.source, pair.copy
        if one.follows:
            replication.catch_up(source, copy, one.own, within=CLOSED_SECONDS)
        replication.halt(copy, one.own)
        theirs, ours = contents.both(catalog.schema, source, copy)
        if (names := theirs.differences(ours)) or theirs.digest != one.copied:
            raise Refused(f"{one.source}: {_changed(names)}", hint=AGAIN)
        with waiting_for(f"the rest of {one.source} to be copied", LONGEST):
            copied = contents.make_equal(source, copy, pair.left)
        self.notes += (f"{one.target}: {note}" for note in copied.notes)
        if not one.follows:
            self._refresh(pair)
        replication.restore_identities(source, copy, one.identities)

    def _reopen(self) -> None:
        if self.record.stage is Stage.CLOSING:
            self._open_source()
            self._rollback.resume_subscriptions()
            self._note(Stage.COPYING)
            self.say(f"{self.ends.source} serves again")
            with suppress(PgsteadError):  # or status tells
                fence.end_outage(self.ends.here)
                for one in (each for each in self.record.databases if each.follows):
                    with self._pair(one) as pair:
                        replication.follow(pair.copy, one.own, self.ends.subscribed(one.source))

    def _open(self) -> None:
        """Complete an opening that was interrupted."""
        here = self.ends.here
        if left := [one for one in self.record.databases if has_database(here, one.own)]:
            for one in left:
                fence.close(here, one.own, keep=())
            self._rename(left)

    def _rename(self, databases: list[Moving]) -> None:
        """Open the closed copies. After this one commit is sent, the source must stay closed."""
        here = self.ends.here
        try:
            with here.transaction():
                fence.end_outage(here)
                for one in databases:
                    fence.reopen(here, one.own, read_only=one.read_only)
                    settings.end_sharing(here, one.own)
                    here.rows(f"ALTER DATABASE {one.own} CONNECTION LIMIT {one.connection_limit}")
                    here.rows(f"ALTER DATABASE {one.own} RENAME TO {quote_ident(one.target)}")
        except ServerError:
            self.say("the source stays closed, since the copy may have been opened")
            raise
        for one in databases:
            self.say(f"{one.target} is open here")

    def _tidy(self) -> None:
        """Remove what following took, from both sides. The source stays closed."""
        for one in (each for each in self.record.databases if each.follows):
            with self.ends.copy(one.target) as copy:
                replication.unsubscribe(copy, one.own)
            replication.drop_slots(self.home, one.own)
            with self._inside_source(one) as source:
                replication.unpublish(source, one.identities)
        self.ends.clean_machines()

    # -- the end

    @cached_property
    def _rollback(self) -> Rollback:
        return Rollback(self.ends, self.record, self.say, self.notes)

    def back(self, accept: Callable[[str], bool]) -> Imported | None:
        """Return to the source, after the cut-over."""
        return self._rollback.back(accept)

    def cancel(self, accept: Callable[[str], bool]) -> Imported | None:
        """The source comes first: its slots must go, whatever has become of this cluster."""
        self._reopen()
        if not accept(f"Delete the copy of {self._names}, and undo the changes in the source?"):
            return None
        for one in self.record.databases:
            one.copied = ""
        self._note()
        try:
            for one in self.record.databases:
                self._release_source(one)
            self.say(f"{self.ends.source} is as it was")
        except ServerError as error:
            if "home" in vars(self) or not accept(f"{error.message}\nLeave the source as it is?"):
                raise
            self.notes += self.record.left_in_source()
        self.ends.clean_machines()
        fence.end_outage(self.ends.here)
        for one in self.record.databases:
            restore.drop(self.ends, one.own)
        self.notes += logins.undo_roles(self.ends, self.record)
        return self._end("cancelled")

    def finish(self, accept: Callable[[str], bool]) -> Imported | None:
        """The source stays closed, so that no forgotten client writes there."""
        if not self.record.stage.is_after_cut_over:
            raise Refused(
                "the source still serves",
                hint="`pgstead import --cut-over` comes first; `--back` undoes the import",
            )
        if self.record.stage is Stage.RETURNED:
            raise self._is_over()
        if not accept(f"Forget {self.ends.source}? You cannot return with --back afterwards."):
            return None
        self._rollback.serve_again()
        if self.record.stage is Stage.OPENING:
            self._open()
            try:
                self._tidy()
            except ServerError as error:
                self.notes.append(error.message)
                self.notes += self.record.left_in_source()
        self.notes += self.record.closed_in_source()
        return self._end("finished")
