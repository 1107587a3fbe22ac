"""What `status` says of an import."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace
from functools import partial

from pgstead.agent.common.units import format_size, some
from pgstead.agent.health.finding import Finding
from pgstead.clusters.imports import catalog, fence, obstacles, replication, roles
from pgstead.clusters.imports.sides import Database, ServerError, literal
from pgstead.clusters.imports.watchdog import Patience
from pgstead.clusters.postgres.provider import find_primary
from pgstead.errors import PgsteadError
from pgstead.operations.imports import baseline
from pgstead.operations.imports.ends import Ends
from pgstead.operations.imports.record import Moving, Record, Stage
from pgstead.operations.imports.restore import has_database
from pgstead.operations.session import Session
from pgstead.waiting import latest

FAR_BEHIND = 1 << 30

ANSWER_SECONDS = 3

RESTART_SECONDS = 6.0
"""A subscription's worker is started again after five seconds."""

_TABLES = f"{catalog.OWN} SELECT name FROM relations WHERE relkind IN ('r', 'p')"

_SHUT_OUT = """
SELECT rolname::text FROM pg_authid
WHERE rolname = ANY ({names}::text[]) AND rolcanlogin AND rolpassword IS NULL ORDER BY 1"""

_INTERRUPTED = {
    Stage.CLOSING: "the cut-over was interrupted, and the source may be closed:"
    " `pgstead import --cut-over` completes it, and `pgstead import` opens the source again",
    Stage.OPENING: "the cut-over was interrupted: `pgstead import --cut-over` completes it",
    Stage.RETURNING: "the return to the source was interrupted, and both sides may be closed:"
    " `pgstead import --back` completes it, and `--finish` stays here",
    Stage.RETURNED: "the return was interrupted: `pgstead import --back` completes it",
}


_problem = partial(Finding, check="import")


def progress(session: Session) -> tuple[str, ...]:
    """Sentences; those that need the user are a `Finding`."""
    record = Record.read(session)
    if record is None:
        return ()
    if record.stage not in (Stage.COPYING, Stage.MOVED):
        interrupted = _problem(f"import: {_INTERRUPTED[record.stage]}")
        return (interrupted if session.is_idle else "import: the sides are being changed",)
    try:
        ends = Ends(session, None, Patience(ANSWER_SECONDS, work=True))
        briefly = {**ends.source.parameters, "connect_timeout": str(ANSWER_SECONDS)}
        ends.source = replace(ends.source, parameters=briefly)
        if record.stage is Stage.MOVED:
            lines = [f"import: {line}" for line in _after_cut_over(ends, record)]
        else:
            source = ends.there(record.home)
            lines = [line for one in record.databases for line in _of(ends, source, one)]
        return (*lines, *_passwords(ends, record))
    except PgsteadError as error:
        return (_problem(f"import: {error.message}"),)


def _after_cut_over(ends: Ends, record: Record) -> list[str]:
    """None of these is a `Finding`: the stack serves, and its user may not mean to return."""
    found = [f"there may be no way back: {reason}" for reason in record.no_way_back]
    found += (*_of_closed_source(ends, record), *_since_cut_over(ends, record))
    but = ", but see the next lines" if found else ""
    return [f"cut over; `pgstead import --finish` ends it, and `--back` returns{but}", *found]


def _of_closed_source(ends: Ends, record: Record) -> Iterator[str]:
    """Asked from another database, so that the imported ones stay closed."""
    try:
        home = ends.there(record.home)
        for one in record.databases:
            if not has_database(home, one.source):
                yield f"there is no way back: the source has no database {one.source} any more"
            elif not (one.read_only or fence.is_read_only(home, one.source)):
                yield f"`--back` refuses while {one.source} is open for writes in the source"
    except ServerError as error:
        yield f"`--back` cannot reach the source: {error.message}"


def _since_cut_over(ends: Ends, record: Record) -> Iterator[str]:
    baselines = baseline.read(ends.session)
    for one in (each for each in record.databases if each.source in baselines):
        try:
            if _has_leader(ends):
                with ends.copy(one.target) as here:
                    lines = list(baselines[one.source].obstacles(here))
                    if lines and (source := _shape_if_open(ends, record, one.source)):
                        lines = list(baselines[one.source].obstacles(here, source))
                yield from (f"{one.target}: {line}" for line in lines)
        except ServerError as error:
            yield f"what is in the way of `--back` is not known: {error.message}"


def _shape_if_open(ends: Ends, record: Record, name: str) -> obstacles.Shape | None:
    """Of a source's database that its user has opened, to repeat a change there."""
    is_open = f"SELECT datallowconn FROM pg_database WHERE datname = {literal(name)}"
    with suppress(ServerError):  # `_of_closed_source` reports it
        if ends.session.is_idle and ends.there(record.home).value(is_open):
            with ends.source.database(name) as source:
                return obstacles.shape(source)
    return None


def _has_leader(ends: Ends) -> bool:
    """`Ends` would wait for one."""
    if "leader" not in vars(ends) and (found := find_primary(ends.servers)):
        ends.leader = found
    return "leader" in vars(ends)


def _passwords(ends: Ends, record: Record) -> Iterator[str]:
    with suppress(ServerError):
        if record.shut_out and _has_leader(ends):
            lacking = ends.here.column(_SHUT_OUT.format(names=literal(record.shut_out)))
            if lacking:
                yield f"import: these roles cannot log in here: {some(lacking)}; {roles.REMEDY}"


def _new_tables(ends: Ends, one: Moving) -> list[str]:
    with suppress(ServerError):
        if ends.session.is_idle and _has_leader(ends):
            with ends.source.database(one.source) as source, ends.copy(one.own) as copy:
                return sorted({*source.column(_TABLES)} - {*copy.column(_TABLES)})
    return []


def _refusing_updates(ends: Ends, one: Moving) -> list[str]:
    with suppress(ServerError):
        if one.follows and ends.session.is_idle:
            with ends.source.database(one.source) as source:
                return replication.refusing_updates(source)
    return []


def _of(ends: Ends, source: Database, one: Moving) -> Iterator[str]:
    title = f"import of {one.source}"
    slot = replication.slot(source, one.own) if one.follows else None
    keeps = f"; the source keeps {format_size(slot.kept)} of WAL for it" if slot else ""
    if not one.copied and ends.session.is_idle:
        ways = "`pgstead import` continues it, and `pgstead import --back` undoes it"
        yield _problem(f"{title} was interrupted{keeps}: {ways}")
    elif not one.copied:
        yield f"{title}: copying{_share(ends, source, one)}"
    elif refusing := _refusing_updates(ends, one):
        yield _problem(
            f"{title}: these tables have lost their key, and refuse updates and deletes in the"
            f" source: {some(refusing)}; give them REPLICA IDENTITY FULL there, or run"
            " `pgstead import` again"
        )
    elif new := _new_tables(ends, one):
        yield _problem(
            f"{title} lacks the source's new tables {some(new)}{keeps}: `pgstead import` copies it"
            " again"
        )
    elif not one.follows:
        yield f"{title}: copied; `pgstead import --cut-over` copies what has changed since"
    elif slot is None or slot.lost:
        yield _problem(f"{title} has lost its slot: `pgstead import` copies it again")
    elif not _has_leader(ends):
        yield _problem(
            f"{title} waits for the stack to have a leader{keeps}; `pgstead import --back` frees"
            " the source"
        )
    elif ends.session.is_idle and not _is_read(source, one):
        yield _problem(
            f"{title} has stalled{keeps}: `pgstead import` repairs it or says why not, and"
            " `pgstead import --back` frees the source"
        )
    elif slot.behind > FAR_BEHIND:
        yield _problem(f"{title} is {format_size(slot.behind)} behind{keeps}: watch its disk")
    else:
        yield f"{title}: following, {format_size(slot.behind)} behind{keeps}"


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
        if _has_leader(ends):
            whole = source.value(f"SELECT pg_database_size({literal(one.source)})")
            done = ends.here.value(f"SELECT pg_database_size('{one.own}')")
            return f", {format_size(done)} of about {format_size(whole)}"
    return ""
