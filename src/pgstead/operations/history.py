"""The history of a stack: record work in it, and list it."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import nullcontext
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from pgstead.agent.common.units import counted
from pgstead.engine.plan import Change
from pgstead.engine.resource import WHOLE_CLUSTER, Recorded, Step
from pgstead.engine.state.history import ApplyEntry
from pgstead.engine.state.store import State
from pgstead.errors import Interrupted, NotReady, PgsteadError
from pgstead.operations.interruption import Tell, nobody, stoppable
from pgstead.operations.session import Session, open_session
from pgstead.redaction import redact
from pgstead.waiting import working


def history(file: Path, limit: int) -> Sequence[ApplyEntry]:
    """The latest `limit` applies, newest first."""
    with open_session(file) as session:
        return session.state.history(limit)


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
) -> tuple[str, ...]:
    """Do the work, and record in the history when it began and how it ended."""
    number = session.state.begin_apply(command)
    try:
        changed = work(AppliedJournal(session.state, number))
    except (Interrupted, KeyboardInterrupt):
        session.state.end_apply(number, "interrupted")
        raise
    except PgsteadError as error:
        session.state.end_apply(number, "failed", redact(error.message))
        raise
    except Exception as error:
        session.state.end_apply(number, "failed", redact(f"{type(error).__name__}: {error}"))
        raise
    resources = counted(len(changed), "resource")
    session.state.end_apply(number, "done", summary or f"{resources} changed")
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
    holds: tuple[str, ...] = WHOLE_CLUSTER,
) -> None:
    """Take these steps on a resource, and record them. `holds` is for steps that name no hold.

    On Ctrl-C `tell` is called at once, and `Interrupted` raised with the message and hint.
    `say` gets each step's title. `summary` is what the history says once they are done.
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
        recorded = partial(run_recorded, session, command, work, summary)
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
