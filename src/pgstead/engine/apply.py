"""Applies a plan step by step, and records each step in the state, before and after.

Changes run in parallel, except for those that disturb a running service: these run one at a time,
in the plan's order.
"""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable, Collection, Mapping
from concurrent.futures import FIRST_COMPLETED, Future, ThreadPoolExecutor, wait
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass, field, replace
from graphlib import TopologicalSorter
from itertools import pairwise
from typing import Protocol, runtime_checkable

from pgstead.engine import lost
from pgstead.engine.background import BackgroundWork
from pgstead.engine.plan import MACHINE, Action, Change, Phase, Plan
from pgstead.engine.resource import (
    Data,
    Observed,
    Present,
    Provider,
    Recorded,
    Resource,
    Step,
    Steps,
    Unknown,
)
from pgstead.errors import Interrupted, NotReady, PgsteadError, Refused
from pgstead.machine import OnChange
from pgstead.waiting import AGAIN, interruption, latest, working

WORKERS = 16
"""Changes made in parallel: most of their time is spent waiting for servers."""


class Journal(Protocol):
    """Where an apply is recorded (`engine.state.store`)."""

    def record(self, recorded: Recorded) -> None:
        """Record what is known about a resource."""

    def forget(self, address: str) -> None:
        """Remove a resource that is gone."""

    def step_started(self, resource: str, title: str) -> int:
        """Record that a step begins; gives its number."""

    def step_ended(self, step: int, error: str | None = None) -> None:
        """Record how it ended."""


class Progress(Protocol):
    """Shows the progress of an apply. Called from several threads."""

    def change_started(self, change: Change) -> None:
        """A change begins."""

    def step_started(self, change: Change, title: str) -> None:
        """A step of it begins."""

    def change_ended(self, change: Change, error: PgsteadError | None) -> None:
        """A change is done, or failed."""

    def stopping(self) -> None:
        """The user pressed Ctrl-C; the current steps end first."""


@runtime_checkable
class Prepares(Protocol):
    """A provider that can begin an update which is put off (`Change.is_prepared`)."""

    def prepare(self, resource: Resource, changed: Mapping[str, OnChange]) -> Steps:
        """The steps of `update` that leave the cluster's leader running."""


@runtime_checkable
class Retires(Protocol):
    """A provider that takes a resource out of service long before it is deleted or replaced."""

    def retire(self, change: Change, plan: Plan) -> Steps:
        """The steps that come right after the plan's repairs; none for most changes."""


@runtime_checkable
class ObservesChanges(Protocol):
    """A provider of large resources, which can check an update without reading all the rest."""

    def observe_changed(self, resource: Resource, changed: Collection[str]) -> Observed:
        """As `observe`; values that an update of these keys cannot affect may be `Unknown`."""


@dataclass
class Run:
    """A running apply: what does the work, records it and shows it.

    `leaders` gives the addresses of the machines that lead now: they are restarted last.
    `hold` gets a change's address, and what it holds from now on (`Step.holds`). Each change works
    within `locked`, and each long step within `unlocked`.
    """

    providers: Mapping[str, Provider]
    journal: Journal
    progress: Progress
    data: Data = Data.ASIDE
    still_held: Callable[[], None] = lambda: None
    stop: threading.Event = field(default_factory=threading.Event)
    leaders: Callable[[], Collection[str]] = tuple
    hold: Callable[[str, tuple[str, ...]], None] = lambda _address, _holds: None
    locked: Callable[[], AbstractContextManager[None]] = nullcontext
    unlocked: Callable[[], AbstractContextManager[None]] = nullcontext


def apply(plan: Plan, run: Run) -> None:
    """Do what the plan says.

    If a change fails, the others stop after their current steps, and its error is raised. Raises
    `Refused` if the plan has refused changes, and `Interrupted` on Ctrl-C.
    """
    if plan.refused:
        raise refusal(plan)
    work = BackgroundWork(lambda: _phases(plan, run))
    try:
        work.wait()
    except KeyboardInterrupt:
        _stop(run)
        work.wait()
        raise _interrupted() from None
    finally:
        interruption.clear()
    refresh(plan, run.journal.record)


def refresh(plan: Plan, record: Callable[[Recorded], None]) -> None:
    """Record what the plan does not compare, but removal needs: a resource's order and place."""
    for change in plan.changes:
        known, resource = change.recorded, change.resource
        if change.action is Action.NONE and resource and known != _ready(resource):
            record(_ready(resource))


def refusal(plan: Plan) -> Refused:
    """The error that says what a plan refuses to do, and why."""
    alike: dict[str, list[str]] = {}
    for change in plan.refused:
        alike.setdefault("; ".join(change.reasons), []).append(change.address)
    lines = [f"{', '.join(them)}{_joint(them)}{reason}" for reason, them in alike.items()]
    why, hint = _why_refused([change for change in plan.refused if _is_gone(change)])
    return Refused(f"nothing was changed: {why}:\n  " + "\n  ".join(lines), hint=hint)


def _why_refused(gone: Collection[Change]) -> tuple[str, str]:
    """The common reason, and what the user can do: only the loss of data can be accepted."""
    if not gone:
        hint = "do that, or undo the change; `pgstead plan` shows what else would be done"
        return "the stack file asks for changes that are not possible", hint
    names = " ".join(f"--recreate {address}" for address in lost.names(gone))
    return "data would be lost", f"restore it from a backup, or accept the loss by name: {names}"


def _is_gone(change: Change) -> bool:
    """Whether it is refused because its data is lost, and not because of what was asked for."""
    return not (change.differences or (change.resource and change.resource.refused))


def _joint(addresses: Collection[str]) -> str:
    """What separates these addresses from a sentence about them."""
    return " " if len(addresses) == 1 else ": "


def _stop(run: Run) -> None:
    """Begin no more steps, and end every wait within the current ones."""
    run.stop.set()
    interruption.set()
    run.progress.stopping()


def _phases(plan: Plan, run: Run) -> None:
    phases = dict(plan.phases())
    is_due = Phase.SETTINGS in phases or any(change.broken for change in plan.pending)
    with ThreadPoolExecutor(WORKERS, thread_name_prefix="apply") as pool:
        _phase(Phase.REPAIR, phases.pop(Phase.REPAIR, ()), run, pool)
        if is_due and phases:
            _ahead(plan, run, pool)
        for change in plan.pending:
            _retire(change, plan, run)
        for phase, changes in phases.items():
            _phase(phase, changes, run, pool)


def _ahead(plan: Plan, run: Run, pool: ThreadPoolExecutor) -> None:
    """Install what settings may need, and what is broken. Each change still has its turn."""
    errors: list[PgsteadError] = []
    for future in [pool.submit(_change, one, run, _install) for one in plan.pending if one.ahead]:
        _collect(future, errors, run)
    if errors:
        raise _first(errors)


def _install(change: Change, run: Run) -> None:
    assert change.resource is not None  # noqa: S101 - it is an update
    if change.broken:  # nothing else would show that its restart is still due
        _before(change, run.journal)
    for step in run.providers[change.kind].update(change.resource, change.ahead):
        _step(change, step, run)


def _retire(change: Change, plan: Plan, run: Run) -> None:
    """Nothing is recorded: if the stack file is changed back, the resource is only stopped."""

    def take_steps(change: Change, run: Run) -> None:
        for step in steps:
            _step(change, step, run)

    provider = run.providers.get(change.kind)
    if isinstance(provider, Retires) and (steps := list(provider.retire(change, plan))):
        _change(change, run, take_steps)


def _prepare(change: Change, run: Run) -> None:
    provider = run.providers[change.kind]
    if change.resource is not None and isinstance(provider, Prepares):
        _before(change, run.journal)
        for step in provider.prepare(change.resource, change.changed):
            _step(change, step, run)


def _phase(phase: Phase, changes: tuple[Change, ...], run: Run, pool: ThreadPoolExecutor) -> None:
    if phase is Phase.MACHINES and sum(change.exclusive for change in changes) > 1:
        changes = Plan(changes).with_last(run.leaders()).changes
    order = TopologicalSorter(_waits(phase, changes))
    order.prepare()
    by_address = {change.address: change for change in changes}
    futures: dict[Future[None], str] = {}
    ready: deque[str] = deque()
    errors: list[PgsteadError] = []
    while order.is_active() and (futures or not errors):
        ready.extend(order.get_ready())
        # Submit no more than there are workers, since `wait` looks at every future each time.
        while ready and len(futures) < WORKERS and not errors:
            change = by_address[ready.popleft()]
            work = _carry_out if change.phase is phase else _prepare
            futures[pool.submit(_change, change, run, work)] = change.address
        done, _ = wait(futures, return_when=FIRST_COMPLETED)
        for future in done:
            address = futures.pop(future)
            _collect(future, errors, run)
            order.done(address)
    if errors:
        raise _first(errors)


def _waits(phase: Phase, changes: tuple[Change, ...]) -> dict[str, list[str]]:
    """Which changes of a phase wait for which; for deletion it is the other way round.

    Each change that disturbs a service also waits for the previous one.
    """
    here = {change.address for change in changes}
    waits: dict[str, list[str]] = {change.address: [] for change in changes}
    for change in changes:
        known = change.resource or change.recorded
        for other in known.after if known else ():
            if other in here and phase is Phase.DELETE:
                waits[other].append(change.address)
            elif other in here:
                waits[change.address].append(other)
    exclusive = [change.address for change in changes if change.exclusive]
    for before, after in pairwise(exclusive):
        waits[after].append(before)
    return waits


def _collect(future: Future[None], errors: list[PgsteadError], run: Run) -> None:
    error = future.exception()
    if error is None:
        return
    run.stop.set()
    if not isinstance(error, PgsteadError):
        raise error
    errors.append(error)


def _first(errors: list[PgsteadError]) -> PgsteadError:
    """The real error, and not one of the changes that stopped because of it."""
    real = [error for error in errors if not isinstance(error, Interrupted)]
    return (real or errors)[0]


def _interrupted() -> Interrupted:
    return Interrupted(
        "stopped; what was done is recorded",
        hint="run the same command again to continue",
    )


def _change(change: Change, run: Run, work: Callable[[Change, Run], None]) -> None:
    if run.stop.is_set():
        raise _interrupted()
    run.progress.change_started(change)
    try:
        with run.locked():
            work(change, run)
    except PgsteadError as error:
        run.stop.set()
        if not hasattr(error, "__notes__"):  # a step may work for more than its resource
            error.add_note(change.address)
        run.progress.change_ended(change, error)
        raise
    finally:
        run.hold(change.address, ())
    run.progress.change_ended(change, None)


def _carry_out(change: Change, run: Run) -> None:
    """Record that the change begins, do its steps, check the result, and record it."""
    if change.action is Action.FORGET:
        return run.journal.forget(change.address)
    provider = run.providers[change.kind]
    _before(change, run.journal)
    for step in _steps(change, provider, data=run.data):
        _step(change, step, run)
    if change.resource is None:
        return run.journal.forget(change.address)
    _verify(change.resource, provider, change)
    return run.journal.record(_ready(change.resource))


STATUS = {
    Action.CREATE: "creating",
    Action.UPDATE: "updating",
    Action.REPLACE: "replacing",
    Action.DELETE: "deleting",
}
"""The recorded status of a resource while it is being changed."""


def _before(change: Change, journal: Journal) -> None:
    """Record that a change begins.

    Its values are recorded as unknown: until it has ended, either the old or the new ones may be in
    effect.
    """
    status = STATUS[change.action]
    if change.resource is None:
        assert change.recorded is not None  # noqa: S101 - one of the two is always there
        journal.record(replace(change.recorded, status=status))
        return
    known = change.recorded.values if change.recorded else {}
    values = {**known, **dict.fromkeys(_uncertain(change.resource, change))}
    journal.record(replace(_ready(change.resource), status=status, values=values))


def _uncertain(resource: Resource, change: Change) -> list[str]:
    """The keys that change, without those that can only be restored to their known value."""
    attributes = resource.attributes
    refuse = {key for key in attributes if attributes[key].on_change is OnChange.REFUSE}
    return [key for key in change.changed if key not in refuse]


def _ready(resource: Resource) -> Recorded:
    return Recorded(
        resource.address,
        resource.kind,
        resource.values,
        "ready",
        resource.after,
        resource.place,
        holds_data=resource.holds_data,
        only_copy=resource.only_copy,
    )


def _steps(change: Change, provider: Provider, *, data: Data) -> Steps:
    if change.resource is None:
        assert change.recorded is not None  # noqa: S101 - one of the two is always there
        return provider.delete(change.recorded, data=data)
    if change.action is Action.CREATE:
        return provider.create(change.resource, recorded=change.recorded)
    if change.action is Action.REPLACE:
        assert change.recorded is not None  # noqa: S101 - only what exists is replaced
        return provider.replace(change.resource, change.recorded)
    return provider.update(change.resource, change.changed)


def _step(change: Change, step: Step, run: Run) -> None:
    if run.stop.is_set():
        raise _interrupted()
    run.still_held()
    run.progress.step_started(change, step.title)
    own = (change.name,) if change.kind == MACHINE else ()
    run.hold(change.address, own if step.holds is None else step.holds)
    number = run.journal.step_started(change.address, step.title)
    try:
        with run.unlocked() if step.is_long else nullcontext(), working(step.title):
            step.run()
    except Exception as error:
        run.journal.step_ended(number, str(error) or type(error).__name__)
        raise
    run.journal.step_ended(number)


OTHERS_SECONDS = 60.0
"""For a change that runs at the same time to take effect in what this one checks."""


def _verify(resource: Resource, provider: Provider, change: Change) -> None:
    """Check the result: a change is successful only if the new values can be read.

    What an update did not touch gets time to settle: PostgreSQL's resource also shows parameters
    that Patroni's may be changing right now. So does a new resource that seems absent, as a
    cluster's does if its servers miss one question. That time begins after the first look, which
    takes as long as the change is large.
    """
    changed = change.changed

    def look() -> Observed:
        if change.action is Action.UPDATE and isinstance(provider, ObservesChanges):
            return provider.observe_changed(resource, changed)
        return provider.observe({resource.address: resource}).get(resource.address)

    def is_final(seen: Observed) -> bool:
        if seen is None:
            return False
        if change.action is not Action.UPDATE or not isinstance(seen, Present):
            return True
        wrong = _wrong(resource, seen)
        return not wrong or any(key in changed for key in wrong)

    if not is_final(observed := look()):
        what = f"{resource.address} to be as planned"
        observed = latest(look, is_final, deadline=OTHERS_SECONDS, interval=(0.2, 1.0), what=what)
    if isinstance(observed, Unknown):
        raise NotReady(f"{resource.address} was changed, but cannot be checked: {observed.reason}")
    if observed is None:
        raise NotReady(f"{resource.address} was created, but is gone or silent", hint=AGAIN)
    wrong = _wrong(resource, observed)
    if wrong:
        raise NotReady(
            f"{resource.address} was changed, but this is still wrong: {', '.join(wrong.values())}",
            hint="`pgstead plan` shows the differences",
        )


def _wrong(resource: Resource, observed: Present) -> dict[str, str]:
    """The labels of the values that are not as wanted, by key."""
    return {
        key: attribute.label
        for key, attribute in resource.attributes.items()
        if attribute.on_change is not OnChange.CREATE_ONLY
        and not isinstance(observed.values.get(key), Unknown)
        and observed.values.get(key) != attribute.value
    }
