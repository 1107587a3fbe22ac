"""A round of the random drill: the faults of a `schedule`, under bulk writes."""

from __future__ import annotations

import itertools
import threading
import time
from collections import defaultdict
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass

from pgstead.drills.cluster import DrilledCluster
from pgstead.drills.faults import selection
from pgstead.drills.faults.members import FILTER, LAG_RATE, MEMBER_FAULTS, MemberFault
from pgstead.drills.ledger import Action
from pgstead.drills.overlap import Overlap
from pgstead.drills.schedule import ScheduledFault, schedule
from pgstead.drills.setup import DrillSetup
from pgstead.drills.workload import Load
from pgstead.errors import PgsteadError
from pgstead.parallel import side_by_side
from pgstead.platforms.faults import Breakage

NAME, TITLE = "random", "overlapping faults of any members, drawn from a seed"

BULK_RATE = 4 * LAG_RATE
"""Bytes that are written each second."""

BULKS_PER_TRUNCATE = 8


def refusals(cluster: DrilledCluster) -> dict[str, str]:
    """Why some faults are left out of the schedules here, by their names."""
    checks = dict.fromkeys(fault.refused for fault in MEMBER_FAULTS.values())
    reasons = {check: check(cluster) for check in checks}
    return {name: why for name, fault in MEMBER_FAULTS.items() if (why := reasons[fault.refused])}


@dataclass(frozen=True)
class RandomFaults:
    """Implements `drills.fault.Fault`: the round of that `seed`, drawn from these `faults`."""

    seed: int
    faults: Sequence[MemberFault]
    name: str = NAME
    title: str = TITLE

    def refused(self, cluster: DrilledCluster) -> str | None:
        return selection.no_standby(cluster)

    def strike(self, cluster: DrilledCluster) -> Overlap:
        """Draw the schedule."""
        members = (cluster.leader, *sorted(cluster.standbys))
        has_one_filter = cluster.platform.breaking().cannot(Breakage.SEVERAL_CUTS, cluster.leader)
        shared = (FILTER,) if has_one_filter else ()
        planned = schedule(self.seed, self.faults, len(members), selection.lease(cluster), shared)
        listed = ", ".join(f"{entry.fault.name} on {members[entry.member]}" for entry in planned)
        what = f"seed {self.seed}, while {cluster.leader} leads: {listed}"
        return Overlap(cluster, what, _Script(planned, members, shared))


@dataclass(frozen=True)
class _Script:
    """Each fault has a thread, so that a member that is slow to answer delays no other."""

    planned: Sequence[ScheduledFault]
    members: Sequence[str]
    shared: Sequence[str]

    def __call__(self, overlap: Overlap, setup: DrillSetup, clients: Load) -> None:
        del clients
        began, over = time.monotonic(), threading.Event()
        locks: defaultdict[object, threading.Lock] = defaultdict(threading.Lock)
        needed = {
            entry: [locks[claim] for claim in sorted(entry.claims(self.shared))]
            for entry in self.planned
        }

        def run(entry: ScheduledFault) -> None:
            setup.stop.pause(max(began + entry.begins - time.monotonic(), 0.0))
            with ExitStack() as claimed:
                for lock in needed[entry]:  # an earlier fault's repair may take longer than planned
                    claimed.enter_context(lock)
                self._inject_and_lift(overlap, setup, entry)

        threading.Thread(target=_write_in_bulk, args=(setup, over), daemon=True).start()
        try:
            side_by_side(run, self.planned)
        finally:
            over.set()

    def _inject_and_lift(self, overlap: Overlap, setup: DrillSetup, entry: ScheduledFault) -> None:
        """A fault may be impossible now because of another, such as a kill of what is down."""
        name, member = entry.fault.name, self.members[entry.member]
        try:
            injected = overlap.inject(setup, entry.fault, member)
        except PgsteadError as error:
            text = f"skipped {name} on {member}: {error.message}"
            overlap.record(setup, Action.SKIPPED, name, member, text)
            return
        if entry.fault.instant:
            return
        setup.stop.pause(entry.ends - entry.begins)
        try:
            overlap.lift(setup, injected)
        except PgsteadError as error:
            text = f"cannot lift {name} from {member} yet: {error.message}"
            overlap.record(setup, Action.SEEN, name, member, text)


def _write_in_bulk(setup: DrillSetup, over: threading.Event) -> None:
    """Write faster than a lagging standby receives, whenever there is a primary."""
    for number in itertools.count(1):
        with suppress(PgsteadError):
            setup.table.fill(BULK_RATE, deadline=0)
            if number % BULKS_PER_TRUNCATE == 0:
                setup.table.truncate_filler(deadline=0)
        if over.wait(1.0):
            return
