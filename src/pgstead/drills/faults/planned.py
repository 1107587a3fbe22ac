"""A planned interruption: the switchover."""

from __future__ import annotations

from dataclasses import dataclass

from pgstead.clusters.patroni.handover import hand_over
from pgstead.drills.cluster import DrilledCluster
from pgstead.drills.faults import selection
from pgstead.drills.faults.damage import Struck, beginning, strike


@dataclass(frozen=True, slots=True)
class Switchover:
    """The handover of `pgstead switchover`, to the best standby."""

    name: str = "switchover"
    title: str = "a switchover"

    def refused(self, cluster: DrilledCluster) -> str | None:
        return selection.no_standby(cluster)

    def strike(self, cluster: DrilledCluster) -> Struck:
        """Returns when another member leads."""
        leader = cluster.scope.members[cluster.leader].name
        act = beginning(lambda: hand_over(cluster.scope, leader))
        return strike(cluster, f"switched over from {leader}", act)


FAULTS = (Switchover(),)
