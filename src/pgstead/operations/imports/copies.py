"""Copy the source's databases, replicate their changes, and compare both sides.

A database is copied under a temporary name, and gets its real name at the cut-over. So no
application can write to an incomplete copy, and none of the user's databases is overwritten.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, nullcontext

from pgstead.agent.common.units import counted, some
from pgstead.clusters.backups.calls import LONGEST
from pgstead.clusters.imports import catalog, contents, extensions, fence, replication, settings
from pgstead.clusters.imports.catalog import Table
from pgstead.clusters.imports.sides import Database
from pgstead.errors import Refused
from pgstead.operations.imports import checks, logins, restore
from pgstead.operations.imports.record import Moving, Stage
from pgstead.operations.imports.restore import has_database
from pgstead.operations.imports.run import Pair, Run
from pgstead.waiting import waiting_for

AGAIN = "the source serves as before; `pgstead import` copies the database again"

TIMELINE = "SELECT left(pg_walfile_name(pg_current_wal_lsn()), 8)"


def schema_changed(names: list[str]) -> str:
    """The reason to give when the definitions of these objects differ."""
    return f"its schema has changed ({some(names) or 'a definition, privilege or comment'})"


class Copies(Run):
    """The part of an import that runs while the source serves."""

    @property
    def _followed(self) -> list[Moving]:
        """The databases whose changes are replicated."""
        return [moving for moving in self.record.databases if moving.follows]

    @contextmanager
    def _pair(self, moving: Moving) -> Iterator[Pair]:
        # A failed cut-over has closed the copy, and given it the source's settings.
        self.ends.here.rows(f"ALTER DATABASE {moving.own} RESET ALL")
        fence.unlock(self.ends.here, moving.own)
        with (
            self.ends.source.database(moving.source) as source,
            self.ends.copy(moving.own) as copy,
        ):
            derived = restore.Derived.read(self.ends, source)
            copy.computing = settings.computing(derived.of_rows, copy)
            yield Pair(moving, source, copy, derived=derived)

    def _copy_databases(self) -> None:
        self._note_uncopied_settings(logins.copy_roles(self.ends, self.home, self.record))
        for moving in self.record.databases:
            if reason := self._reason_to_copy(moving):
                if moving.copied:
                    self.say(f"{moving.source}: {reason}, so it is copied again")
                with self._undo_on_failure(self.ends.clean_machines):  # which ends a running dump
                    self._copy_database(moving)
                if reason := self._reason_to_copy(moving):
                    raise Refused(f"{moving.source}: {reason}", hint=AGAIN)

    def _note_uncopied_settings(self, names: list[str]) -> None:
        if names:
            self.notes.append(f"these settings were not copied: {some(names)}")

    def _reason_to_copy(self, moving: Moving) -> str:
        """Why the database must be copied (again); empty if its copy is complete and equal."""
        if not moving.copied or not has_database(self.ends.here, moving.own):
            return "its copy is missing"
        with self._pair(moving) as pair:
            return self._follow_and_compare(pair, of_copy=True)

    def _copy_database(self, moving: Moving) -> None:
        ends = self.ends
        moving.copied = ""
        self._save()
        ends.clean_machines()
        self._unpublish_source(moving)
        restore.drop(ends, moving.own)
        with ends.source.database(moving.source) as source, ExitStack() as holding:
            tables = [] if self.record.offline else catalog.tables(source)
            followed = checks.to_follow(source, tables)
            moving.identities = {t.name: t.identity for t in followed if t.needs_identity}
            moving.follows = bool(followed)
            self._save()
            restore.create(ends, source, moving.own, moving.target)
            derived = restore.Derived.read(ends, source)
            if followed:
                self.say(f"{moving.source}: publish {counted(len(followed), 'table')}")
                replication.publish(source, followed)
                first = replication.first_snapshot(ends.source, moving.source, moving.own)
                snapshot = holding.enter_context(first)
                with source.snapshot(snapshot):
                    schema = self._schema_to_copy(source, moving)
            else:
                holding.enter_context(source.snapshot())
                snapshot = source.value("SELECT pg_export_snapshot()")
                schema = self._schema_to_copy(source, moving)
            with ends.copy(moving.own) as copy:
                steps = restore.Restore(ends, moving.source, copy, derived)
                with ends.session.unlocked():
                    self.say(f"{moving.source}: dump, and restore the schema")
                    steps.dump(source, snapshot)
                    self.say(f"{moving.source}: restore rows and indexes")
                    steps.load(extensions.owners(source))
                differing = schema.differences(catalog.schema(copy))
                if differing := differing or extensions.other_operators(source, copy):
                    raise Refused(
                        f"{moving.source}: the copy's schema differs from the source's:"
                        f" {some(differing)}",
                        hint="the source serves as before; `pgstead import --back` undoes the"
                        " import",
                    )
                if followed:
                    replication.subscribe(source, copy, moving.own, ends.subscribed(moving.source))
        moving.copied, moving.timeline = schema.digest, ends.here.value(TIMELINE)
        self._save()

    def _schema_to_copy(self, source: Database, moving: Moving) -> catalog.Schema:
        """Read the schema, and warn again of code that the restore would run.

        Roles may have added code since the user confirmed, and a second copy asks no question.
        """
        subscriber = self.ends.here.major if moving.follows else 0
        for warning in checks.code_warnings(source, moving.source, subscriber):
            self.say(warning)
        return catalog.schema(source)

    def _follow_and_compare(self, pair: Pair, *, of_copy: bool = False) -> str:
        """Let the copy catch up, and compare its replicated tables while writes continue.

        Returns why the copy is unusable, or an empty text. With `of_copy`, changes to the copy's
        schema count too.
        """
        moving, source, copy = pair.moving, pair.source, pair.copy
        if changed := self._schema_change(pair, of_copy=of_copy) or self._settings_change(pair):
            return changed
        if damaged := contents.damaged_sequences(copy):
            return f"a failover has damaged the copy of {some(damaged)}"
        tables, followed = catalog.tables(source), catalog.published(source)
        pair.left = [table for table in tables if table.name not in followed]
        if not moving.follows:
            return ""
        slot = replication.slot(source, moving.own)
        if slot is None or slot.lost:
            return "the source has lost the import's slot"
        replication.follow(copy, moving.own, self.ends.subscribed(moving.source))
        self.say(f"{moving.source}: catch up, and compare {counted(len(followed), 'table')}")
        # A closed source must not wait for the lock.
        with self.ends.session.unlocked() if self.record.stage is Stage.COPYING else nullcontext():
            try:
                replication.catch_up(source, copy, moving.own)
            except replication.Stalled:
                if self.ends.here.value(TIMELINE) == moving.timeline:
                    raise
                return "it has lost changes in a failover"
            return self._compare(pair, [table for table in tables if table.name in followed])

    def _compare(self, pair: Pair, tables: list[Table]) -> str:
        moving, source, copy = pair.moving, pair.source, pair.copy
        with self.ends.source.database(moving.source) as locker:
            for table in tables:
                with waiting_for(f"the comparison of {table.name}", LONGEST):
                    equal = replication.is_equal_now(source, locker, copy, moving.own, table)
                if equal is None:
                    pair.left.append(table)
                    self.notes.append(
                        f"{moving.source}: {table.name} is too busy to be compared while it is"
                        " written to; the cut-over reads it"
                    )
                elif not equal:
                    return f"the rows of {table.name} differ"
        return ""

    def _schema_change(self, pair: Pair, *, of_copy: bool) -> str:
        """Describe changes to the source's schema; with `of_copy`, also those to the copy's."""
        now = catalog.schema(pair.source)
        is_same = now.digest == pair.moving.copied
        if is_same and not of_copy:
            return ""
        with pair.copy.connection.transaction(force_rollback=True):
            replication.tighten(pair.copy)
            names = now.differences(catalog.schema(pair.copy))
        if is_same and not names:
            return ""
        return schema_changed(names)

    def _settings_change(self, pair: Pair) -> str:
        """Why stored values are out of date, if the source's settings have changed since."""
        if not settings.is_computing_shared(pair.copy):
            if catalog.computes_with_functions(pair.source):
                return "settings have changed with which its indexes or columns are computed"
            settings.share_computing(pair.copy)
        return ""

    def _unpublish_source(self, moving: Moving) -> None:
        """Drop the slots and the publication in a source database, which must accept logins."""
        if not moving.follows:
            return
        replication.drop_slots(self.home, moving.own)
        if has_database(self.home, moving.source):
            with self.ends.source.database(moving.source) as source:
                replication.unpublish(source, moving.identities)
