"""The return to the source after a cut-over, with all that was written since."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from datetime import UTC, datetime
from functools import cached_property

from pgstead.agent.common.sql import quote_ident
from pgstead.agent.common.units import some
from pgstead.agent.postgres import role_code
from pgstead.clusters.backups.calls import LONGEST
from pgstead.clusters.imports import (
    catalog,
    changes,
    contents,
    cron,
    fence,
    obstacles,
    owners,
    reactions,
    settings,
    subscriptions,
)
from pgstead.clusters.imports.catalog import Table
from pgstead.clusters.imports.sides import ServerError, literal
from pgstead.errors import PgsteadError, Refused
from pgstead.operations.imports import baseline
from pgstead.operations.imports.record import Moving, Stage
from pgstead.operations.imports.restore import Derived
from pgstead.operations.imports.run import Imported, Pair, Run
from pgstead.waiting import waiting_for

_BROKEN_KEY = "23503"


class Rollback(Run):
    """`pgstead import --back` after the cut-over, and what the cut-over does for it."""

    # -- at the cut-over

    def warn(self) -> None:
        """Say what is in the way of a return now; the source may have changed since the check."""
        self.record.no_way_back = []
        for one in self.record.databases:
            with self.ends.source.database(one.source) as source:
                reasons = obstacles.in_source(source)
                self.record.no_way_back += (f"{one.source}: {reason}" for reason in reasons)
        for reason in self.record.no_way_back:
            self.say(f"there may be no way back: {reason}")

    def prepare(self, pairs: Sequence[Pair]) -> None:
        """Note what the source is like, while it still serves."""
        taken = {one.moving.source: baseline.Baseline.take(one.source, one.copy) for one in pairs}
        self._baselines.update(taken)
        baseline.write(self.ends.session, self._baselines)

    def pause_subscriptions(self, pairs: Sequence[Pair]) -> None:
        """Disable those of the source, just before it is closed."""
        for pair in pairs:
            if paused := self._paused(pair.moving):
                subscriptions.switch(pair.source, paused, on=False)
                self.notes.append(
                    f"{pair.moving.source}: these subscriptions of the source are disabled until"
                    f" `--back`, and their publishers keep WAL for them: {some(paused)}"
                )

    def resume_subscriptions(self) -> None:
        """Undo `pause_subscriptions`, once the source is open."""
        for one in (each for each in self.record.databases if self._paused(each)):
            paused = self._paused(one)
            with self.ends.source.database(one.source) as source:
                subscriptions.switch(source, [name for name in paused if paused[name]], on=True)
            if left := [name for name in paused if not paused[name]]:
                self.notes.append(
                    f"{one.source}: these subscriptions stay disabled, since the return has written"
                    f" to their tables, and they might bring those rows again: {some(left)}"
                )

    @cached_property
    def _baselines(self) -> dict[str, baseline.Baseline]:
        return baseline.read(self.ends.session)

    def _paused(self, one: Moving) -> dict[str, bool]:
        return found.paused if (found := self._baselines.get(one.source)) else {}

    # -- the return

    def back(self, accept: Callable[[str], bool]) -> Imported | None:
        """Write what differs to the source. That needs no slot, so it survives failovers."""
        seconds = None
        if self.record.stage is Stage.OPENING:
            raise self._already_cut_over()
        if self.record.stage is not Stage.RETURNED:
            self.serve_again()
            self._warn_of_return()
            if not accept(f"Close {self._names} here, and return to {self.ends.source}?"):
                return None
            seconds = self._return()
        self._open_source()
        fence.end_outage(self.ends.here)
        self.resume_subscriptions()
        for one in (each for each in self.record.databases if each.validations):
            self._validate(one)
        self._put_aside()
        return self._end("returned", seconds)

    def _validate(self, one: Moving) -> None:
        """The source serves meanwhile. A key that was dropped here may have rows that break it."""
        with (
            self.ends.source.database(one.source) as source,
            waiting_for(f"the foreign keys of {one.source} to be validated", LONGEST),
        ):
            due = sorted({*reactions.validations(source, valid=False)} & {*one.validations})
            if due:
                values = Derived.read(self.ends, source).of_rows
                source.computing = settings.computing(values, source)
            for statement in due:
                try:
                    with source.transaction(), owners.computing(source):
                        source.rows(statement)
                except ServerError as error:
                    if error.code != _BROKEN_KEY:
                        raise
                    self.notes.append(f"{error.message}. Correct those rows, and run {statement}")

    def _warn_of_return(self) -> None:
        """The source is closed, so its objects are taken to be those that are here."""
        for one in self.record.databases:
            with self.ends.copy(one.target) as copy:
                if code := catalog.exposed_code(copy):
                    runner = "the source's login"
                    self.say(f"{one.source}: {role_code.warning('the return', code, runner)}")

    def _return(self) -> float:
        """Writes stop only for the rows that have changed while all the others were copied."""
        with self._undo_on_failure(self._give_up_return), ExitStack() as sessions:
            pairs = [self._returning(one, sessions) for one in self.record.databases]
            self._save(Stage.RETURNING)
            watched = [self._copy_back(pair) for pair in pairs]
            with self._short_timeouts():
                fence.note_outage(self.ends.here)
                self.say(f"close {self._names} here, and copy the last changes")
                began = time.monotonic()
                for pair in pairs:
                    fence.close(self.ends.here, pair.moving.target, keep=[pair.copy.pid])
                for pair, noted in zip(pairs, watched, strict=True):
                    self._must_fit(pair)
                    left = list(changes.narrowed(pair.copy, catalog.tables(pair.copy), noted))
                    with waiting_for(f"the last changes of {pair.moving.target}", LONGEST):
                        self._write(pair, left)
                self._save(Stage.RETURNED)
                self._open_source()
            seconds = time.monotonic() - began
            for pair in pairs:
                changes.unwatch(pair.copy)
                cron.reload(pair.source)
                cron.dismiss(pair.copy)
        return seconds

    def _copy_back(self, pair: Pair) -> dict[str, changes.Watched]:
        name, tables = pair.moving.target, catalog.tables(pair.copy)
        self.say(f"{name}: copy what has changed to the source, while writes go on")
        watched = changes.watch(pair.copy, tables)
        with pair.copy.snapshot(), waiting_for(f"the changes of {name}", LONGEST):
            if tables:  # each read gives its lock back, and a snapshot does not hide a TRUNCATE
                names = ", ".join(f"ONLY {table.name}" for table in tables)
                pair.copy.rows(f"LOCK {names} IN ACCESS SHARE MODE")
            logs = self._write(pair, tables)
        theirs, ours = contents.both(catalog.schema, pair.source, pair.copy)
        if others := theirs.differences(ours):
            self.notes.append(f"{pair.moving.source}: these differ in the source: {some(others)}")
        return {table: noted for table, noted in watched.items() if table not in logs}

    def _write(self, pair: Pair, tables: Sequence[Table]) -> set[str]:
        """Returns the tables that have got other rows besides."""
        copied = contents.make_equal(pair.copy, pair.source, tables, returning=True)
        self.notes += (f"{pair.moving.source}: {note}" for note in copied.notes)
        if paused := self._paused(pair.moving):
            fed = subscriptions.feeding(pair.source, copied.changed)
            paused.update({name: False for name in fed if name in paused})
            baseline.write(self.ends.session, self._baselines)
        return copied.logs

    def _returning(self, one: Moving, sessions: ExitStack) -> Pair:
        if not (one.read_only or fence.is_read_only(self.home, one.source)):
            raise Refused(
                f"{one.source} was opened for writes in the source after the cut-over, and a"
                " return would delete what was written there",
                hint="this cluster serves as before. Save those rows, run ALTER DATABASE"
                f" {quote_ident(one.source)} SET {fence.READ_ONLY} = on there, and try again",
            )
        source = sessions.enter_context(self._inside_source(one))
        pair = Pair(one, source, sessions.enter_context(self.ends.copy(one.target)))
        # The closed source takes no second session, and the stack has been given its settings.
        defaults = settings.defaults(self.ends.target, pair.copy)
        values = defaults.of_role(settings.writer(pair.copy, defaults))
        source.computing = settings.computing(values, source)
        self._must_fit(pair)
        one.validations = sorted({*one.validations, *reactions.validations(source, valid=True)})
        if views := catalog.filled_views(source):
            self.notes.append(f"{one.source}: refresh these materialized views: {some(views)}")
        return pair

    def _must_fit(self, pair: Pair) -> None:
        """Rows need the same tables on both sides."""
        if vital := obstacles.misfits(*contents.both(obstacles.shape, pair.source, pair.copy)):
            raise Refused(
                f"{pair.moving.target}: the schema was changed since the cut-over: {some(vital)}",
                hint="this cluster serves as before. Make the same change in the source (see"
                " docs/import.md), or undo it here",
            )

    def _give_up_return(self) -> None:
        """Writers that wait for a standby hold locks, so the triggers may have to stay."""
        if self.record.stage is Stage.RETURNING:
            self._open_target()
            try:
                self._unwatch()
            except PgsteadError as error:
                self.say(f"pgstead's triggers stay until `--back` or `--finish`: {error.message}")

    def serve_again(self) -> None:
        """Undo a return that was interrupted."""
        if self.record.stage is Stage.RETURNING:
            self._open_target()
            self._unwatch()

    def _open_target(self) -> None:
        with self.ends.here.transaction():
            fence.end_outage(self.ends.here)
            for one in self.record.databases:
                fence.reopen(self.ends.here, one.target, read_only=one.read_only)
        self.say("this cluster serves as before")

    def _unwatch(self) -> None:
        for one in self.record.databases:
            with self.ends.copy(one.target) as copy:
                changes.unwatch(copy)
        self._save(Stage.MOVED)

    def _put_aside(self) -> None:
        here = self.ends.here
        closed = "SELECT datname FROM pg_database WHERE NOT datallowconn AND datname = "
        for one in (
            each for each in self.record.databases if here.value(closed + literal(each.target))
        ):
            start = one.target.encode()[:36].decode(errors="ignore")
            kept = f"{start}_returned_{datetime.now(UTC):%Y%m%d_%H%M%S}"
            cron.end_scheduler(here, one.target)
            here.rows(f"ALTER DATABASE {quote_ident(one.target)} RENAME TO {quote_ident(kept)}")
            self.notes.append(f"the closed database {kept} stays here; drop it when you are sure")
