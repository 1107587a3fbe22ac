"""Runs one round: write for a while, break something, wait for writes, repair, wait until healthy.

What was broken is repaired however the round ends, also after an error or Ctrl-C.
"""

from __future__ import annotations

import time
from dataclasses import dataclass, field
from datetime import UTC, datetime

from pgstead.drills.cluster import DrilledCluster
from pgstead.drills.fault import Damage, Fault
from pgstead.drills.judge import judge
from pgstead.drills.ledger import Course, Heard, Ledger, Step, Work
from pgstead.drills.overlap import Overlap
from pgstead.drills.setup import DrillSetup
from pgstead.drills.table import Table
from pgstead.drills.verdict import Verdict
from pgstead.drills.workload import Load
from pgstead.errors import ClientError, NotReady, PgsteadError
from pgstead.waiting import wait

BASELINE = 2.0
"""Seconds of undisturbed writing and reading before something is broken."""

BASELINE_DEADLINE = 30.0

STEADY = 1.0
"""Writes count as recovered after so many seconds without a long gap."""

LOOKS = (0.25, 0.5)
"""Seconds between two health checks, which ask every member; the first and the longest pause."""

RESTORING = 60.0
"""Seconds for which a failing repair is tried again."""

AGAIN = (0.5, 5.0)
"""Seconds between two attempts to repair; the first and the longest pause."""


@dataclass
class _Notes:
    """What is known about a round so far."""

    called: float = 0.0
    struck: float = 0.0
    ended: float = 0.0
    damage: str = ""
    repairing: float | None = None
    restored: float | None = None
    whole: float | None = None
    unaided: bool = True
    problem: str = ""
    steps: list[Step] = field(default_factory=list)

    def course(self) -> Course:
        return Course(
            self.called, self.struck, self.damage, self.restored, self.whole, self.repairing
        )


def run(setup: DrillSetup, fault: Fault, number: int) -> Verdict:
    """Run one round of one fault.

    Raises `NotReady` if the cluster or its clients are not healthy at the start, or if the damage
    cannot be repaired; `Interrupted`; and whatever the fault raises. Any other problem is in the
    verdict's `problem`.
    """
    cluster = setup.look()
    started, began = datetime.now(UTC), time.monotonic()
    notes = _Notes()
    setup.table.make()
    try:
        load = setup.start_for(cluster, fault.name) if setup.start_for else setup.start()
        try:
            _disturb(setup, fault, cluster, load, notes)
        finally:
            notes.ended = load.end()
        found = _found(setup.table, notes)
    finally:
        setup.table.drop()
    ledger = Ledger(
        fault.name,
        number,
        started,
        load.began,
        notes.ended,
        notes.course(),
        load.logs(),
        tuple(
            Heard(began + (at - started).total_seconds(), text) for at, text in setup.heard(started)
        ),
        notes.unaided,
        notes.problem,
        tuple(notes.steps),
    )
    return judge(ledger, found)


def _disturb(
    setup: DrillSetup, fault: Fault, cluster: DrilledCluster, load: Load, notes: _Notes
) -> None:
    setup.await_steady(load, BASELINE, BASELINE_DEADLINE, Work.WRITE, Work.READ)
    with setup.step():
        notes.called = time.monotonic()
        damage = fault.strike(cluster)
    try:
        load.forget()
        notes.struck, notes.damage = damage.at, damage.what
        setup.tell(damage.what)
        _endure(setup, damage, load, notes)
    finally:
        notes.repairing = time.monotonic()
        _restore(setup, damage)
        notes.restored = time.monotonic()
    try:
        notes.whole = _whole(setup)
        setup.await_steady(load, STEADY, setup.patience, Work.WRITE, Work.READ)
    except NotReady as error:
        notes.problem = "; ".join(filter(None, (notes.problem, error.message)))


def _endure(setup: DrillSetup, damage: Damage, load: Load, notes: _Notes) -> None:
    """Wait for as long as the damage or its script lasts, or until all writers have recovered."""
    if isinstance(damage, Overlap):
        notes.steps = damage.steps
        try:
            damage.script(damage, setup, load)
        except (NotReady, ClientError) as error:
            notes.problem, notes.unaided = error.message, False
        return
    if damage.hold:
        setup.stop.pause(max(damage.at + damage.hold - time.monotonic(), 0.0))
        notes.unaided = load.steady(Work.WRITE, STEADY)
        return
    try:
        setup.await_steady(load, STEADY, setup.patience, Work.WRITE)
    except NotReady as error:
        notes.unaided = False
        setup.tell(f"repairing, since writes did not recover by themselves: {error.message}")


def _restore(setup: DrillSetup, damage: Damage) -> None:
    """Repair the damage, with several attempts if needed; Ctrl-C does not interrupt this.

    Raises `PgsteadError` if it cannot be repaired.
    """
    errors: list[PgsteadError] = []

    def attempt() -> bool:
        try:
            with setup.step():
                damage.restore()
        except PgsteadError as error:
            errors.append(error)
            return False
        return True

    try:
        wait(attempt, deadline=RESTORING, what="it", interval=AGAIN, sleep=time.sleep)
    except NotReady:
        raise NotReady(
            f"the drill {damage.what}, and cannot repair it: {errors[-1].message}",
            hint="run `pgstead up`: it repairs this first",
        ) from errors[-1]


def _whole(setup: DrillSetup) -> float:
    """Wait until the cluster is healthy twice in a row; gives the first time. Raises `NotReady`."""
    since: list[float] = []
    said: list[str] = []

    def look() -> bool:
        said[:] = [setup.trouble()]
        if said[0]:
            since.clear()
        else:
            since.append(time.monotonic())
        return not said[0]

    wait(
        look,
        deadline=setup.patience,
        what="the cluster to be healthy",
        error=lambda: said[0],
        successes=2,
        interval=LOOKS,
        sleep=setup.stop.pause,
    )
    return since[0]


def _found(table: Table, notes: _Notes) -> list[int] | None:
    try:
        return table.rows()
    except NotReady as error:
        notes.problem = notes.problem or f"cannot read the rows: {error.message}"
        return None
