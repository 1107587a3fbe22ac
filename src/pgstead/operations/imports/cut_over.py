"""The cut-over of an import: close the source, complete and verify the copies, and open them."""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from functools import cached_property

from pgstead.agent.common.sql import quote_ident
from pgstead.agent.common.units import some
from pgstead.clusters.backups.calls import LONGEST
from pgstead.clusters.imports import (
    catalog,
    contents,
    cron,
    fence,
    properties,
    replication,
    settings,
)
from pgstead.clusters.imports.sides import ServerError
from pgstead.errors import PgsteadError, Refused
from pgstead.operations.imports import logins, restore
from pgstead.operations.imports.copies import AGAIN, TIMELINE, Copies, schema_changed
from pgstead.operations.imports.record import Moving, Stage
from pgstead.operations.imports.restore import has_database
from pgstead.operations.imports.rollback import Rollback
from pgstead.operations.imports.run import CLOSED_SECONDS, Imported, Pair
from pgstead.waiting import waiting_for


class CutOver(Copies):
    """The part of an import that closes the source. If it fails, the source serves again."""

    @cached_property
    def _rollback(self) -> Rollback:
        return Rollback(self.ends, self.record, self.say, self.notes)

    def cut_over(self, accept: Callable[[str], bool], *, force: bool = False) -> Imported | None:
        """Close the source and open the copies. Replicated tables add nothing to the outage."""
        seconds = None
        if self.record.stage in (Stage.RETURNING, Stage.RETURNED):
            raise self._already_cut_over()
        if self.record.stage is Stage.OPENING and self._had_failover():
            self._save(Stage.CLOSING)
        if not self.record.stage.is_after_cut_over:
            self._undo_closing()
            self._rollback.warn()
            if not accept(f"Close {self._names} on {self.ends.source}, and open the copy here?"):
                return None
            seconds = self._switch_sides(force=force)
        if self.record.stage is Stage.OPENING:
            self._complete_opening()
            self._remove_replication()
            self._save(Stage.MOVED)
        if any(
            cron.lacks_scheduler(self.ends.here, moving.target) for moving in self.record.databases
        ):
            self.notes.append("pg_cron runs no jobs here until a switchover, or a restart")
        return self._result("moved", seconds)

    def _had_failover(self) -> bool:
        """Whether a failover came between the comparison and the opening: it may have lost rows."""
        here = self.ends.here
        return all(
            has_database(here, moving.own) and moving.timeline != here.value(TIMELINE)
            for moving in self.record.databases
        )

    def _switch_sides(self, *, force: bool) -> float:
        """Compare, close the source and open the copies; returns the write outage in seconds.

        The same sessions are used from the comparison on, so that a failover of either side ends
        the cut-over.
        """
        ends, databases = self.ends, self.record.databases
        self._check_logins(force=force)
        with ExitStack() as sessions:
            for moving in databases:
                if not moving.copied or not has_database(ends.here, moving.own):
                    raise Refused(f"{moving.source} is not copied yet", hint="run `pgstead import`")
            pairs = [sessions.enter_context(self._pair(moving)) for moving in databases]
            for pair in pairs:
                if reason := self._follow_and_compare(pair):
                    raise Refused(f"{pair.moving.source}: {reason}", hint=AGAIN)
                pair.moving.timeline = pair.copy.value(TIMELINE)
            wanted = [self._prepare(pair) for pair in pairs]
            self.notes += self._check_logins(force=force)  # the comparison may have taken hours
            self._rollback.prepare(pairs)
            for pair in (pair for pair in pairs if pair.moving.follows):
                replication.catch_up(pair.source, pair.copy, pair.moving.own)
            self._save(Stage.CLOSING)
            with self._short_timeouts(), self._undo_on_failure(self._undo_closing):
                self._rollback.pause_subscriptions(pairs)
                fence.note_outage(ends.here)
                self.say(f"close {self._names} on {ends.source}")
                began = time.monotonic()
                for pair in pairs:
                    fence.close(self.home, pair.moving.source, keep=[pair.source.pid])
                for pair in pairs:
                    self._copy_remainder(pair)
                for moving, original in zip(databases, wanted, strict=True):
                    superuser = ends.servers.access.superuser.name
                    self._note_uncopied_settings(
                        properties.give(ends.here, moving.own, original, superuser)
                    )
                for pair in pairs:
                    fence.close(ends.here, pair.moving.own, keep=[pair.copy.pid])
                self._save(Stage.OPENING)
        with self._short_timeouts():
            self._open_copies(databases)
        return time.monotonic() - began

    def _check_logins(self, *, force: bool) -> list[str]:
        self._note_uncopied_settings(logins.copy_roles(self.ends, self.home, self.record))
        return logins.must_admit(self.ends, self.home, self.record, force=force)

    def _prepare(self, pair: Pair) -> properties.Properties:
        """Do all that is possible while the source still serves; returns its properties."""
        moving, here = pair.moving, self.ends.here
        if staying := fence.staying(self.home, moving.source):
            raise Refused(
                f"{moving.source}: the login cannot end the sessions of {some(staying)}",
                hint="end them, or GRANT pg_signal_backend to the login",
            )
        fence.refuse_prepared(self.home, moving.source, older=fence.LEAVING_SECONDS)
        if moving.follows and pair.derived.views:
            try:
                replication.halt(pair.copy, moving.own)
                self._copy_unfollowed(pair)
                self._refresh(pair)
            finally:
                replication.follow(pair.copy, moving.own, self.ends.subscribed(moving.source))
        if has_database(here, moving.target):
            self._drop_if_empty(moving.target)
        original = properties.read(pair.source, self.ends.source, self.ends.target)
        moving.read_only = fence.is_read_only(self.home, moving.source)
        moving.connection_limit = original.connection_limit
        return original

    def _copy_unfollowed(self, pair: Pair) -> None:
        """Update the tables that are not replicated, since materialized views may read them."""
        followed = catalog.published(pair.source)
        if tables := [table for table in pair.left if table.name not in followed]:
            with pair.source.snapshot(), waiting_for("the tables that are not followed", LONGEST):
                copied = contents.make_equal(pair.source, pair.copy, tables)
            self.notes += (f"{pair.moving.target}: {note}" for note in copied.notes)

    def _refresh(self, pair: Pair) -> None:
        """Refresh the materialized views.

        Replication must be halted meanwhile, since replicating tables lack their policies.
        """
        if views := pair.derived.views:
            self.say(f"{pair.moving.source}: refresh {some(views)}")
            with replication.finding_functions(pair.copy), waiting_for("the refresh", LONGEST):
                restore.refresh(pair.copy, pair.derived)

    def _drop_if_empty(self, name: str) -> None:
        here = self.ends.here
        fence.unlock(here, name)
        read_only = fence.is_read_only(here, name)
        with self.ends.target.database(name) as database:
            if not (content := catalog.holds(database)):
                fence.close(here, name, keep=[database.pid])
                if content := catalog.holds(database):
                    fence.reopen(here, name, read_only=read_only)
                else:
                    cron.dismiss(database)
        if content:
            raise Refused(
                f"the target's database {name} is not empty any more: it has {content}",
                hint="the source serves as before; drop or rename that database",
            )
        here.rows(f"DROP DATABASE {quote_ident(name)} WITH (FORCE)")

    def _copy_remainder(self, pair: Pair) -> None:
        """Bring a copy up to its closed source, and prove that nothing is left out."""
        moving, source, copy = pair.moving, pair.source, pair.copy
        if moving.follows:
            replication.catch_up(source, copy, moving.own, within=CLOSED_SECONDS)
        replication.halt(copy, moving.own)
        theirs, ours = contents.both(catalog.schema, source, copy)
        if (names := theirs.differences(ours)) or theirs.digest != moving.copied:
            raise Refused(f"{moving.source}: {schema_changed(names)}", hint=AGAIN)
        with waiting_for(f"the rest of {moving.source} to be copied", LONGEST):
            copied = contents.make_equal(source, copy, pair.left)
        self.notes += (f"{moving.target}: {note}" for note in copied.notes)
        if not moving.follows:
            self._refresh(pair)
        replication.restore_identities(source, copy, moving.identities)

    def _undo_closing(self) -> None:
        """Open the source again if a cut-over stopped before the copies were opened."""
        if self.record.stage is Stage.CLOSING:
            self._open_source()
            self._rollback.resume_subscriptions()
            self._save(Stage.COPYING)
            self.say(f"{self.ends.source} serves again")
            with suppress(PgsteadError):  # otherwise `status` reports it
                fence.end_outage(self.ends.here)
                for moving in self._followed:
                    with self._pair(moving) as pair:
                        replication.follow(
                            pair.copy, moving.own, self.ends.subscribed(moving.source)
                        )

    def _complete_opening(self) -> None:
        """Open the copies that an interrupted cut-over has left closed."""
        here = self.ends.here
        if left := [moving for moving in self.record.databases if has_database(here, moving.own)]:
            for moving in left:
                fence.close(here, moving.own, keep=())
            self._open_copies(left)

    def _open_copies(self, databases: list[Moving]) -> None:
        """Open the closed copies. After this one commit is sent, the source must stay closed."""
        here = self.ends.here
        try:
            with here.transaction():
                fence.end_outage(here)
                for moving in databases:
                    fence.reopen(here, moving.own, read_only=moving.read_only)
                    settings.end_sharing(here, moving.own)
                    here.rows(
                        f"ALTER DATABASE {moving.own} CONNECTION LIMIT {moving.connection_limit}"
                    )
                    here.rows(f"ALTER DATABASE {moving.own} RENAME TO {quote_ident(moving.target)}")
        except ServerError:
            self.say("the source stays closed, since the copy may have been opened")
            raise
        for moving in databases:
            self.say(f"{moving.target} is open here")

    def _remove_replication(self) -> None:
        """Remove the subscriptions, slots and publications. The source stays closed."""
        for moving in self._followed:
            with self.ends.copy(moving.target) as copy:
                replication.unsubscribe(copy, moving.own)
            replication.drop_slots(self.home, moving.own)
            with self._inside_source(moving) as source:
                replication.unpublish(source, moving.identities)
        self.ends.clean_machines()
