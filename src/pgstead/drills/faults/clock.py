"""The leader's clock is set wrong: leases and timeouts must not depend on it."""

from __future__ import annotations

from dataclasses import dataclass

from pgstead.drills.cluster import DrilledCluster
from pgstead.drills.faults.damage import Struck, ending, strike
from pgstead.drills.faults.repair import SetClock
from pgstead.platforms.faults import Breakage

STEP = 3600.0
LASTS = 20.0


@dataclass(frozen=True, slots=True)
class ClockStepped:
    """The clock of the leader's machine is wrong by an hour; negative `seconds` set it back."""

    name: str
    title: str
    seconds: float

    def refused(self, cluster: DrilledCluster) -> str | None:
        """Not possible if machines share their host's clock."""
        return cluster.platform.breaking().cannot(Breakage.CLOCK, cluster.leader)

    def strike(self, cluster: DrilledCluster) -> Struck:
        machine, breaking = cluster.leader, cluster.platform.breaking()
        way = "ahead" if self.seconds > 0 else "back"
        what = f"set the clock of {machine} {way} by {abs(self.seconds):.0f} s"
        act = ending(lambda: breaking.step_clock(machine, self.seconds))
        return strike(cluster, what, act, undos=[SetClock(machine)], hold=LASTS)


FAULTS = (
    ClockStepped("clock-ahead", "the leader's clock set an hour ahead", STEP),
    ClockStepped("clock-back", "the leader's clock set an hour back", -STEP),
)
