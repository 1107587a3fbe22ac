"""A planned interruption: the switchover."""

from __future__ import annotations

from pgstead.clusters.patroni.handover import hand_over
from pgstead.drills.cluster import DrilledCluster
from pgstead.drills.faults import selection
from pgstead.drills.faults.damage import SingleFault, Struck, beginning, strike


def _switch_over(cluster: DrilledCluster) -> Struck:
    """The handover of `pgstead switchover`, to the best standby; returns when that leads."""
    leader = cluster.scope.members[cluster.leader].name
    act = beginning(lambda: hand_over(cluster.scope, leader))
    return strike(cluster, f"switched over from {leader}", act)


FAULTS = (SingleFault("switchover", "a switchover", _switch_over, [selection.no_standby]),)
