"""What `status` says of an import."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace

from pgstead.agent.alerts.problems import Problem, in_words
from pgstead.clusters.imports import replication
from pgstead.clusters.imports.sides import Database, ServerError, literal
from pgstead.clusters.postgres.provider import find_primary
from pgstead.errors import PgsteadError
from pgstead.operations.imports.ends import Ends
from pgstead.operations.imports.record import Moving, Record, Stage
from pgstead.operations.session import Session
from pgstead.waiting import latest

FAR_BEHIND = 1 << 30

RESTART_SECONDS = 6.0
"""A subscription's worker is started again after five seconds."""

_INTERRUPTED = {
    Stage.CLOSING: "the cut-over was interrupted, and the source may be closed:"
    " `pgstead import --cut-over` completes it, and `pgstead import` opens the source again",
    Stage.OPENING: "the cut-over was interrupted: `pgstead import --cut-over` completes it",
    Stage.RETURNING: "the return to the source was interrupted, and both sides may be closed:"
    " `pgstead import --back` completes it",
    Stage.RETURNED: "the return was interrupted: `pgstead import --back` completes it",
}


def progress(session: Session) -> tuple[str, ...]:
    """Sentences; those that need the user are a `Problem`."""
    record = Record.read(session)
    if record is None:
        return ()
    if record.stage is Stage.MOVED:
        return ("import: cut over; `pgstead import --finish` ends it, and `--back` returns",)
    if record.stage is not Stage.COPYING:
        interrupted = Problem(f"import: {_INTERRUPTED[record.stage]}", "import")
        return (interrupted if session.is_idle else "import: the sides are being changed",)
    try:
        ends = Ends(session, None)
        ends.source = replace(
            ends.source, parameters={**ends.source.parameters, "connect_timeout": "3"}
        )
        source = ends.there(record.home)
        return tuple(line for one in record.databases for line in _of(ends, source, one))
    except PgsteadError as error:
        return (Problem(f"import: {error.message}", "import source"),)


def _of(ends: Ends, source: Database, one: Moving) -> Iterator[str]:
    title, about = f"import of {one.source}", f"import {one.own}"
    slot = replication.slot(source, one.own) if one.follows else None
    keeps = f"; the source keeps {in_words(slot.kept)} of WAL for it" if slot else ""
    if not one.copied and ends.session.is_idle:
        ways = "`pgstead import` continues it, and `pgstead import --back` undoes it"
        yield Problem(f"{title} was interrupted{keeps}: {ways}", about)
    elif not one.copied:
        yield f"{title}: copying{_share(ends, source, one)}"
    elif not one.follows:
        yield f"{title}: copied; `pgstead import --cut-over` copies what has changed since"
    elif slot is None or slot.lost:
        yield Problem(f"{title} has lost its slot: `pgstead import` copies it again", about)
    elif ends.session.is_idle and not _is_read(source, one):
        yield Problem(
            f"{title} has stalled{keeps}: `pgstead import` repairs it or says why not, and"
            " `pgstead import --back` frees the source",
            about,
        )
    elif slot.behind > FAR_BEHIND:
        yield Problem(f"{title} is {in_words(slot.behind)} behind{keeps}: watch its disk", about)
    else:
        yield f"{title}: following, {in_words(slot.behind)} behind{keeps}"


def _is_read(source: Database, one: Moving) -> bool:
    """Whether a worker reads the slot, and stays; one that fails is there for moments only."""
    asked = (
        f"SELECT active_pid FROM pg_replication_slots, pg_sleep(0.3) WHERE slot_name = '{one.own}'"
    )

    def stays() -> bool:
        first = source.value(asked)
        return first is not None and first == source.value(asked)

    return latest(stays, bool, deadline=RESTART_SECONDS, interval=(0.5, 1), what="the import")


def _share(ends: Ends, source: Database, one: Moving) -> str:
    with suppress(ServerError):
        if find_primary(ends.servers) is not None:
            whole = source.value(f"SELECT pg_database_size({literal(one.source)})")
            done = ends.here.value(f"SELECT pg_database_size('{one.own}')")
            return f", {in_words(done)} of about {in_words(whole)}"
    return ""
