"""The leader's clock is set wrong: leases and timeouts must not depend on it."""

from __future__ import annotations

from pgstead.drills.cluster import DrilledCluster
from pgstead.drills.faults import selection
from pgstead.drills.faults.damage import SingleFault, Struck, ending, strike
from pgstead.drills.faults.repair import SetClock
from pgstead.platforms.faults import Breakage

STEP = 3600.0
LASTS = 20.0


def _clock_stepped(way: str, seconds: float) -> SingleFault:
    """Not possible if machines share their host's clock."""

    def step(cluster: DrilledCluster) -> Struck:
        machine, breaking = cluster.leader, cluster.platform.breaking()
        what = f"set the clock of {machine} {way} by {abs(seconds):.0f} s"
        act = ending(lambda: breaking.step_clock(machine, seconds))
        return strike(cluster, what, act, undos=[SetClock(machine)], hold=LASTS)

    title = f"the leader's clock set an hour {way}"
    return SingleFault(f"clock-{way}", title, step, [selection.cannot(Breakage.CLOCK)])


FAULTS = (_clock_stepped("ahead", STEP), _clock_stepped("back", -STEP))
