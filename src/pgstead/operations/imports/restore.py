"""Create the copy of a database, and restore it from a dump. A rehearsal takes the same steps."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import nullcontext, suppress
from dataclasses import dataclass

from psycopg.pq import TransactionStatus

from pgstead.agent.common.sql import quote_ident
from pgstead.agent.postgres.log_settings import SILENCE_TRANSACTION
from pgstead.clusters.backups.calls import LONGEST
from pgstead.clusters.imports import (
    catalog,
    cron,
    extensions,
    fence,
    locales,
    replication,
    settings,
)
from pgstead.clusters.imports.sides import NAME, Database, ServerError, literal
from pgstead.errors import Refused
from pgstead.operations.imports.ends import Ends
from pgstead.waiting import waiting_for

_NOT_POPULATED, _DENIED = "55000", "42501"


def has_database(server: Database, name: str) -> bool:
    return bool(server.value(f"SELECT true FROM pg_database WHERE datname = {literal(name)}"))


def listed_locale(ends: Ends, target: str) -> str | None:
    """The locale that the stack file gives the database of that name."""
    listed = (one for one in ends.servers.access.databases if one.name == target and not one.drop)
    return next((one.locale for one in listed), None)


def owner_of(database: Database) -> str:
    """The role that owns the session's database."""
    asked = "SELECT pg_get_userbyid(datdba) FROM pg_database WHERE datname = current_database()"
    return str(database.value(asked))


def create(ends: Ends, source: Database, name: str, target: str) -> None:
    """An empty database that only superusers can enter, and that is to become `target`."""
    owner = owner_of(source)
    options = locales.options(source, ends.here.major, listed_locale(ends, target))
    ends.here.rows(
        f"CREATE DATABASE {name} TEMPLATE template0 OWNER {quote_ident(owner)} CONNECTION LIMIT 0"
        + "".join(f" {key} {literal(value)}" for key, value in options.items())
    )
    if cron.is_in(source):
        with ends.copy(name) as copy:
            cron.create(copy)


def drop(ends: Ends, name: str) -> None:
    """Remove a copy with its subscription, if there is one."""
    if has_database(ends.here, name):
        with suppress(ServerError):  # one that was half dropped refuses this
            fence.unlock(ends.here, name)
            with ends.copy(name) as copy:
                replication.unsubscribe(copy, name)
        ends.here.rows(f"DROP DATABASE {name} WITH (FORCE)")


@dataclass(frozen=True, slots=True)
class Derived:
    """How the source computes: rows with the settings `of_rows`, and each of its `views` so."""

    of_rows: Mapping[str, str]
    views: Mapping[str, Mapping[str, str]]

    @classmethod
    def read(cls, ends: Ends, source: Database) -> Derived:
        """A materialized view is taken to be refreshed by its owner, if that can log in."""
        defaults = settings.defaults(ends.source, source)
        writer = settings.writer(source, defaults)
        views = {
            view: defaults.of_role(owner or writer)
            for view, owner in catalog.view_logins(source).items()
        }
        return cls(defaults.of_role(writer), views)


@dataclass(frozen=True, slots=True)
class Restore:
    """Fills the empty `copy` from the source's `database`; a `rehearsal` leaves out the rows."""

    ends: Ends
    database: str
    copy: Database
    derived: Derived
    rehearsal: bool = False

    def _call(self, verb: str, **more: str) -> None:
        name, rehearsal = self.copy.connection.info.dbname, "yes" if self.rehearsal else ""
        self.ends.call(verb, self.database, name, rehearsal=rehearsal, **more)

    def dump(self, source: Database, snapshot: str) -> None:
        """Dump the source as the snapshot sees it, and restore its empty tables."""
        with source.snapshot(snapshot) if _is_idle(source) else nullcontext():
            schemas = extensions.operator_schemas(source)
        with waiting_for(f"the dump of {self.database}", LONGEST):
            self._call(
                "dump",
                snapshot=snapshot,
                encoding=source.encoding,
                skipped=" ".join(cron.HISTORY),
                schemas=",".join(schemas),
            )
            with replication.finding_functions(self.copy):
                self._call("define")

    def load(self, owners: list[str]) -> None:
        """Restore rows and indexes, give `extensions.owners`, and fill the materialized views."""
        copy = self.copy
        copy.computing = settings.computing(self.derived.of_rows, copy)
        settings.share_computing(copy)
        with replication.unchecked(copy), waiting_for(f"the rows of {self.database}", LONGEST):
            if not self.rehearsal:
                self._call("load")
        with (
            replication.finding_functions(copy),
            waiting_for(f"the copy of {self.database}", LONGEST),
        ):
            self._call("index")
            copy.rows(f"DROP PUBLICATION IF EXISTS {NAME}")
            extensions.give_owners(copy, owners)
            if not self.rehearsal:
                copy.rows("ANALYZE")
            refresh(copy, self.derived, rehearsal=self.rehearsal)


def _is_idle(database: Database) -> bool:
    return database.connection.info.transaction_status == TransactionStatus.IDLE


def refresh(copy: Database, derived: Derived, *, rehearsal: bool = False) -> None:
    """Fill the materialized views, with the tables' policies in force. Raises `Refused`.

    One may read another through a function, so all are emptied first, and tried until each has
    what it reads. In a `rehearsal`, roles lack some memberships, and so some privileges.
    """
    waiting = dict.fromkeys(derived.views, "")
    for view in waiting:
        copy.rows(f"REFRESH MATERIALIZED VIEW {view} WITH NO DATA")
    while waiting:
        left = {}
        for view in waiting:
            try:
                _refresh(copy, view, derived.views[view], analyze=not rehearsal)
            except ServerError as error:
                if error.code == _NOT_POPULATED:
                    left[view] = error.message
                elif not (rehearsal and error.code == _DENIED):
                    raise _unrefreshed(copy, view, error) from None
        if len(left) == len(waiting):
            if rehearsal:
                return
            view, reason = next(iter(left.items()))
            raise _unrefreshed(copy, view, ServerError(reason))
        waiting = left


def _refresh(copy: Database, view: str, values: Mapping[str, str], *, analyze: bool) -> None:
    """PostgreSQL runs the query as the view's owner. Before 17, the search path holds for it."""
    own = {**settings.computing(values, copy), "search_path": values["search_path"]}
    with copy.transaction():
        copy.rows(SILENCE_TRANSACTION)
        copy.rows(settings.local({"row_security": "on", **own}))
        copy.rows(f"REFRESH MATERIALIZED VIEW {view}")
    if analyze:
        copy.rows(f"ANALYZE {view}")


def _unrefreshed(copy: Database, view: str, error: ServerError) -> Exception:
    if error.is_passing:
        return error
    return Refused(
        f"materialized view {view} cannot be refreshed: "
        + error.message.removeprefix(f"{copy.title}: "),
        hint="correct it in the source, where the texts of its queries may need schema names, or"
        " run REFRESH MATERIALIZED VIEW ... WITH NO DATA there",
    )
