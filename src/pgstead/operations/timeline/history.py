"""The history of a stack: record work in it, and list it."""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import nullcontext
from dataclasses import dataclass, replace
from datetime import datetime
from functools import partial
from pathlib import Path

from pgstead.agent.common.files import read_text
from pgstead.agent.common.units import counted
from pgstead.agent.timeline.entries import Entry, merged
from pgstead.agent.timeline.records import COMMAND, Record, distinct, records_in_lines
from pgstead.engine.plan import Change
from pgstead.engine.resource import WHOLE_CLUSTER, Recorded, Step
from pgstead.engine.state.history import KEPT_APPLIES, ApplyEntry
from pgstead.engine.state.store import State
from pgstead.errors import Interrupted, NotReady, PgsteadError, SpecError
from pgstead.operations.common.interruption import Tell, nobody, stoppable
from pgstead.operations.session import Session, open_session
from pgstead.operations.session.commands import DESTROY
from pgstead.operations.timeline.command_records import apply_record, own_archive, recording
from pgstead.redaction import redact
from pgstead.waiting import working

Bound = datetime | float | None
"""A moment, also in seconds since 1970; None for no limit."""


def history(file: Path, limit: int) -> Sequence[ApplyEntry]:
    """The latest `limit` applies, newest first."""
    with open_session(file) as session:
        return session.state.history(limit)


@dataclass(frozen=True, slots=True)
class Timeline:
    """What has happened, the newest first. `unasked` says which machines did not answer."""

    entries: tuple[Entry, ...]
    unasked: tuple[str, ...] = ()


def read_timeline(session: Session, since: Bound = None, until: Bound = None) -> Timeline:
    """The entries between these moments, from every source that answers.

    Raises `SpecError` if `until` is before `since`.
    """
    first = -math.inf if since is None else _seconds(since)
    last = math.inf if until is None else _seconds(until)
    if last < first:
        raise SpecError("--until is before --since", hint="give the earlier time as --since")
    if last % 1 == 0:  # the list shows whole seconds
        last += 0.999
    records = list(records_in_lines(read_text(own_archive(session)) or ""))
    unasked: list[str] = []
    if session.state.recorded() and session.platform.has_servers:
        from pgstead.operations.timeline.sources import collect  # noqa: PLC0415 - start-up time

        try:
            session.use_running()
            collected, unasked = collect(session)
            records += collected
        except PgsteadError as error:
            unasked = [f"could not ask the machines: {error.message}"]
    entries = (
        replace(entry, text=redact(entry.text), summary=redact(entry.summary))
        for entry in merged(_with_state(session, records))
        if first <= (entry.ended or entry.at).timestamp() and entry.at.timestamp() <= last
    )
    return Timeline(tuple(entries), tuple(map(redact, unasked)))


def timeline(session: Session, since: Bound = None, until: Bound = None) -> tuple[Entry, ...]:
    """The entries of `read_timeline`."""
    return read_timeline(session, since, until).entries


def _seconds(bound: datetime | float) -> float:
    return bound.timestamp() if isinstance(bound, datetime) else bound


def _with_state(session: Session, records: Iterable[Record]) -> Iterable[Record]:
    """The state has the commands of earlier releases, and knows which one still runs."""
    by_key = {record["key"]: record for record in distinct(records)}
    for apply in map(apply_record, session.state.history(KEPT_APPLIES)):
        own = by_key.get(apply["key"], {})
        by_key[apply["key"]] = {**own, **apply, "text": own.get("text", "")}
    unfinished = [
        record
        for record in by_key.values()
        if record.get("topic") == COMMAND and not (record.get("outcome") or record.get("aside"))
    ]
    if unfinished and not session.state.is_idle():
        unfinished[-1]["outcome"] = "running"
    return by_key.values()


@dataclass(frozen=True, slots=True)
class AppliedJournal:
    """The state, as one apply writes to it."""

    state: State
    apply: int

    def record(self, recorded: Recorded) -> None:
        """Keep what is known of a resource."""
        self.state.record(recorded)

    def forget(self, address: str) -> None:
        """Drop a resource that is gone."""
        self.state.forget(address)

    def step_started(self, resource: str, title: str) -> int:
        return self.state.step_started(self.apply, resource, title)

    def step_ended(self, step: int, error: str | None = None) -> None:
        self.state.step_ended(step, redact(error) if error else None)


def run_recorded(
    session: Session,
    command: str,
    work: Callable[[AppliedJournal], tuple[str, ...]],
    summary: str = "",
    what: str = "",
) -> tuple[str, ...]:
    """Do the work, and record when it began and how it ended. `what` is only for the timeline."""
    number = session.state.begin_apply(command)
    if command == DESTROY:  # nobody is left to keep a timeline
        return _applied(session, number, work, summary)
    (begun,) = session.state.history(1)
    with recording(session, {**apply_record(begun), "text": what}) as record:
        changed = _applied(session, number, work, summary)
        record["summary"] = summary or _resources_changed(changed)
        return changed


def _resources_changed(changed: Collection[str]) -> str:
    return f"{counted(len(changed), 'resource')} changed"


def _applied(
    session: Session, number: int, work: Callable[[AppliedJournal], tuple[str, ...]], summary: str
) -> tuple[str, ...]:
    try:
        changed = work(AppliedJournal(session.state, number))
    except Interrupted, KeyboardInterrupt:
        session.state.end_apply(number, "interrupted")
        raise
    except PgsteadError as error:
        session.state.end_apply(number, "failed", redact(error.message))
        raise
    except Exception as error:
        session.state.end_apply(number, "failed", redact(f"{type(error).__name__}: {error}"))
        raise
    session.state.end_apply(number, "done", summary or _resources_changed(changed))
    return changed


def run_steps(
    session: Session,
    command: str,
    resource: str,
    steps: Iterable[Step],
    *,
    say: Callable[[str], None],
    message: str,
    hint: str,
    tell: Tell = nobody,
    summary: str = "",
    what: str = "",
    holds: tuple[str, ...] = WHOLE_CLUSTER,
) -> None:
    """Take these steps on a resource, and record them. `holds` is for steps that name no hold.

    On Ctrl-C `tell` is called at once, and `Interrupted` raised with the message and hint.
    `say` gets each step's title. `summary` is what the history says once they are done, and
    the timeline adds `what` they are for.
    """

    def work(journal: AppliedJournal) -> tuple[str, ...]:
        for step in steps:
            session.check_held()
            session.holds.hold(command, resource, holds if step.holds is None else step.holds)
            say(step.title)
            number = journal.step_started(resource, step.title)
            with session.unlocked_if_long() if step.is_long else nullcontext(), working(step.title):
                step.run()
            journal.step_ended(number)
        return (resource,)

    try:
        session.holds.hold(command, resource, holds)
        recorded = partial(run_recorded, session, command, work, summary, what)
        stoppable(recorded, message=message, hint=hint, tell=tell)
    finally:
        session.holds.hold(command, resource, ())


def left_out(left: Mapping[str, str]) -> NotReady:
    """The error of an `up` that had to postpone changes: their addresses, and why."""
    lines = [f"{address}: {why}" for address, why in left.items()]
    return NotReady(
        "these changes are postponed; everything else is done:\n  " + "\n  ".join(lines),
        hint="when the hosts are back, run the same command again",
    )


def unseen(left: Collection[Change]) -> NotReady:
    """The error for resources that could not be checked, and so were not changed."""
    lines = [f"{change.address}: {'; '.join(change.reasons)}" for change in left]
    return NotReady(
        "these could not be checked, so they were not changed:\n  " + "\n  ".join(lines),
        hint="`pgstead status` shows what is wrong; run the same command again to continue",
    )
