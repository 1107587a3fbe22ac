"""Why is it slow: a stack's sessions, statements and tables, and its load in the past."""

from __future__ import annotations

import json
import time
from collections.abc import Callable, Collection, Sequence
from collections.abc import Set as AbstractSet
from dataclasses import replace
from functools import partial
from typing import Any

from pgstead import deadline
from pgstead.agent.activity.copies import copy_of
from pgstead.agent.activity.task import ACTIVITY_TASK
from pgstead.clusters.agents import tasks_of
from pgstead.clusters.inspection import activity as _activity
from pgstead.clusters.inspection import queries as _queries
from pgstead.clusters.inspection import tables as _tables
from pgstead.clusters.inspection import texts
from pgstead.clusters.inspection.activity import Activity, Backend
from pgstead.clusters.inspection.load import Load, Span, merged
from pgstead.clusters.inspection.queries import Queries
from pgstead.clusters.inspection.servers import Server, Unanswered, ask_servers
from pgstead.clusters.inspection.tables import Tables
from pgstead.clusters.postgres.provider import targets
from pgstead.errors import NoAnswer, NotReady, PgsteadError, Refused, SpecError
from pgstead.machine import path
from pgstead.membership import LoadBalancer
from pgstead.modules.agent.activity import SAMPLES
from pgstead.modules.base import Facts
from pgstead.modules.parts.scripts import python
from pgstead.operations.session import Session
from pgstead.operations.sites.refusals import is_following
from pgstead.reach.base import as_user
from pgstead.redaction import redact
from pgstead.render import joined_program

_SECONDS = 8.0
"""For a server's answer, unless the caller's deadline is earlier."""

_FIRST_SHARE = 0.4
"""Of the caller's deadline, for a question that comes before the main one."""

_LONGEST_SAMPLE = 3600.0


def activity(
    session: Session,
    *,
    machine: str | None = None,
    database: str | None = None,
    everything: bool = False,
) -> Activity:
    """Who runs what, and who blocks whom; with `everything` also idle and pgstead's own sessions.

    Raises `ClientError` if no server answers.
    """
    servers = _servers(session, machine)
    _must_know(servers, database)
    balancers = {
        one.membership.address: one.name
        for one in session.machines
        if isinstance(one.membership, LoadBalancer)
    }
    answers, missing = ask_servers(servers, partial(_activity.read, balancers=balancers), _SECONDS)
    seen = sorted(answers.values(), key=lambda one: one.role == "standby")
    narrowed = (_activity.narrowed(one, database, everything=everything) for one in seen)
    return Activity(tuple(narrowed), missing)


def cancel(
    session: Session, pid: int, *, accept: Callable[[Backend], bool], machine: str | None = None
) -> Backend | None:
    """Cancel the statement that this process runs; gives its session, or None if declined.

    Raises `NotReady` if it runs none or another one than `accept` saw, or waits for a standby.
    """
    found = _session(session, pid, machine)
    if found.state != _activity.ACTIVE:
        raise NotReady(
            f"session {pid} on {found.machine} runs no statement: it is {found.state}",
            hint=f"--terminate {pid} ends the session, and frees its locks",
        )
    if found.awaits_standby:
        raise NotReady(
            f"the commit of session {pid} on {found.machine} waits for a standby: if it were"
            " cancelled, its client would be told of a success that a failover could undo",
            hint=f"--terminate {pid} frees its locks, and its client gets an error",
        )
    if not accept(found):
        return None
    _signal(session, found, terminate=False)
    return found


def terminate(
    session: Session, pid: int, *, accept: Callable[[Backend], bool], machine: str | None = None
) -> Backend | None:
    """End this process's session and roll back its transaction; gives it, or None if declined.

    Raises `NotReady` if the process is no longer the session that `accept` saw.
    """
    found = _session(session, pid, machine)
    if not accept(found):
        return None
    _signal(session, found, terminate=True)
    return found


def _signal(session: Session, backend: Backend, *, terminate: bool) -> None:
    """One statement, so a deadline cannot leave it half done."""
    server = _servers(session, backend.machine)[0]
    deadline.in_time(
        partial(_activity.signal, server, backend, terminate=terminate),
        lambda: NoAnswer(
            f"{backend.machine} did not answer in time; session {backend.pid} may still run",
            hint=f"see `pgstead inspect activity {session.file}`",
        ),
    )


def _session(session: Session, pid: int, machine: str | None) -> Backend:
    """The one with this process id, or whose parallel worker has it."""
    seen = activity(session, machine=machine, everything=True)
    found = [
        one for each in seen.servers for one in each.sessions if pid in (one.pid, *one.workers)
    ]
    if not found:
        asked = ", ".join(one.machine for one in seen.servers)
        raise NotReady(
            "; ".join(
                (f"no session on {asked} has the process id {pid}", *map(str, seen.unanswered))
            ),
            hint=f"`pgstead inspect activity {session.file} --all` lists them",
        )
    if found[1:]:
        machines = " and ".join(one.machine for one in found)
        raise SpecError(f"{machines} each have a process {pid}", hint="name one with --machine")
    if found[0].state == _activity.LOGGING_IN:
        raise NotReady(
            f"process {pid} on {found[0].machine} is still logging in",
            hint="end the session that blocks it",
        )
    if found[0].own:
        raise Refused(
            f"process {pid} on {found[0].machine} ({found[0].who}) is part of the cluster itself",
            hint="if it waits, end the session that blocks it; if it belongs to a pgstead"
            " command, stop that command",
        )
    return found[0]


def queries(
    session: Session,
    *,
    seconds: float | None = None,
    order: str = "time",
    limit: int = 20,
    machine: str | None = None,
    database: str | None = None,
    everything: bool = False,
) -> Queries:
    """The statements that cost most, in total or during the next `seconds`.

    `order` is time, mean, calls, read, temporary or wal. `everything` adds Patroni's and pgstead's.
    Raises `NotReady` without pg_stat_statements, `ClientError` if no server answers.
    """
    _must_fit(order, _queries.ORDERS, limit)
    if seconds is not None and not 0 < seconds <= _LONGEST_SAMPLE:
        raise SpecError(
            f"cannot measure for {seconds:g} s", hint=f"give more than 0, up to {_LONGEST_SAMPLE:g}"
        )
    servers = _servers(session, machine)
    _must_know(servers, database)
    counted, missing = ask_servers(servers, _queries.read, _SECONDS)
    if all(one.lacks for one in counted.values()):
        lacks = next(iter(counted.values())).lacks
        restarts = ", which restarts PostgreSQL" if lacks == _queries.NOT_LOADED else ""
        raise NotReady(
            f"statements are not recorded: {lacks}",
            hint=f"in {session.file}, set `tuning: auto`, or add pg_stat_statements to the"
            f" `extensions` of a database; then run `pgstead up {session.file}`{restarts}",
        )
    if seconds is not None:
        time.sleep(seconds)  # the measurement itself
        deadline.renew(deadline.SECONDS)
        before, servers = counted, [one for one in servers if one.machine in counted]
        after, lost = ask_servers(servers, _queries.read, _SECONDS)
        counted = {name: _queries.between(before[name], one) for name, one in after.items()}
        missing += lost
    found = _queries.ranked(
        counted, order=order, limit=limit, database=database, everything=everything
    )
    return replace(found, seconds=seconds, unanswered=missing)


def tables(
    session: Session,
    *,
    order: str = "size",
    limit: int = 20,
    database: str | None = None,
    more_seconds: float = 0.0,
) -> Tables:
    """The largest tables, or with the `order` dead those with most dead rows; and unused indexes.

    A server is left out if one of its databases takes too long; it gets `more_seconds` for each.
    Raises `NotReady` without a leader, `ClientError` if no server answers.
    """
    _must_fit(order, _tables.ORDERS, limit)
    servers = _servers(session, None)
    _must_know(servers, database)
    following = deadline.Question(partial(is_following, session), _SECONDS, _FIRST_SHARE)
    follows, seconds = following.answer_or(late=False), _SECONDS + more_seconds
    ask = partial(
        _tables.read,
        order=order,
        limit=limit,
        database=database,
        follows=follows,
        seconds_each=seconds,
    )
    stored, missing = ask_servers(servers, ask, seconds)
    if not follows and all(one.standby for one in stored.values()):
        raise NotReady(
            "; ".join(("no leader answers, and only it knows the dead rows", *map(str, missing))),
            hint=f"see `pgstead status {session.file}`",
        )
    clusters = {one.target.address: tuple(one.target.servers) for one in servers}
    found = _tables.combined(
        tuple(clusters.values()), stored, order=order, limit=limit, follows=follows
    )
    return replace(found, unanswered=missing)


def load(session: Session, span: Span, *, limit: int = 10, machine: str | None = None) -> Load:
    """What the sessions did and waited for in that time, from the samples on each machine.

    PostgreSQL need not run. Raises `NotReady` if no machine's samples can be read.
    """
    _must_be_limit(limit)
    names = [server.machine for server in _servers(session, machine)]
    now = time.time()
    read = partial(_load_report, session, joined_program("activity/report.py"), span)
    asked = {name: partial(read, name, SAMPLES) for name in names}
    answers = deadline.answers(asked, {"error": "it did not answer in time"}, _SECONDS)
    reports = {name: answer for name, answer in answers.items() if "error" not in answer}
    reports |= _copied_reports(session, answers.keys() - reports.keys(), read)
    missing = tuple(
        Unanswered(name, texts.printable(redact(answer["error"])))
        for name, answer in answers.items()
        if name not in reports
    )
    if not reports:
        hint = f"`pgstead up {session.file}` starts the sampling; see also `pgstead status`"
        if not any(ACTIVITY_TASK in tasks_of(session.machine(name)) for name in names):
            hint = (
                f"`agent: {{activity: false}}` in {session.file} switches the sampling off, and"
                " machines that pgstead cannot reach have none"
            )
        reasons = "; ".join(f"{left_out.machine}: {left_out.reason}" for left_out in missing)
        raise NotReady(f"there are no samples to read ({reasons})", hint=hint)
    return merged(span, reports, missing, limit=limit, now=now)


def _copied_reports(
    session: Session, missing: AbstractSet[str], read: Callable[[str, str], dict[str, Any]]
) -> dict[str, dict[str, Any]]:
    """For each of these members, the most complete copy that the others have of its samples."""
    asked = {
        (name, holder): partial(read, holder, copy_of(SAMPLES, name))
        for scope in session.groups.patroni.values()
        for name in missing & scope.members.keys()
        for holder in scope.members.keys() - missing
    }
    late: dict[str, Any] = {"error": "it did not answer in time"}
    copies = [
        (sum(slot["samples"] for slot in answer["period"]["slots"].values()), name, holder, answer)
        for (name, holder), answer in deadline.answers(asked, late, _SECONDS).items()
        if "error" not in answer
    ]
    return {
        name: {**answer, "has_room": True, "copied_by": holder}
        for samples, name, holder, answer in sorted(copies, key=lambda copy: copy[:3])
        if samples
    }


def _load_report(
    session: Session, program: str, span: Span, machine: str, file: str
) -> dict[str, Any]:
    """The program is sent along, so that it is today's, and there even without an agent."""
    start = (python(Facts(session.platform.kind, {})), "-IS", "-c")
    arguments = map(str, (path(file), span.since, span.until, span.step))
    argv = as_user("postgres", (*start, program, *arguments))
    try:
        done = (
            session.platform.reach(machine).run(argv).check("its samples cannot be read", lines=1)
        )
        return dict(json.loads(done.stdout))
    except PgsteadError as error:
        return {"error": error.message}
    except ValueError:
        return {"error": "its answer is incomplete"}


def _servers(session: Session, machine: str | None) -> list[Server]:
    session.use_running()
    previous = session.materials.server_passwords
    found = [
        Server(name, target, previous)
        for target in targets(session.live_groups).values()
        for name in target.servers
    ]
    if not found:
        raise NotReady(f"the stack {session.stack.name} runs no PostgreSQL server")
    named = [one for one in found if machine in (None, one.machine)]
    if not named:
        raise SpecError(
            f"no PostgreSQL server runs on a machine named {machine!r}",
            hint=f"name one of {', '.join(one.machine for one in found)}",
        )
    return named


def _must_fit(order: str, orders: Collection[str], limit: int) -> None:
    if order not in orders:
        raise SpecError(f"cannot sort by {order!r}", hint=f"give one of {', '.join(orders)}")
    _must_be_limit(limit)


def _must_be_limit(limit: int) -> None:
    if not 0 < limit < 2**31:
        raise SpecError(f"cannot list {limit} rows", hint="give a limit such as 20")


def _must_know(servers: Sequence[Server], database: str | None) -> None:
    """A misspelled name would look like a database where nothing happens."""
    declared = {one.name for server in servers for one in server.target.access.databases}
    if database is None or database in declared:
        return

    def names(server: Server) -> list[str]:
        with server.reading() as reader:
            return [one.shown for one in reader.databases()]

    with deadline.within(share=_FIRST_SHARE):
        answers = ask_servers(servers, names, _SECONDS)[0]
    known = {name for each in answers.values() for name in each}
    if database not in known:
        raise SpecError(
            f"there is no database {database!r}", hint=f"name one of {', '.join(sorted(known))}"
        )
