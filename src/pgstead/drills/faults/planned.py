"""A planned interruption: the switchover."""

from __future__ import annotations

from dataclasses import dataclass

from pgstead.clusters.groups import api
from pgstead.drills.cluster import DrilledCluster
from pgstead.drills.faults import selection
from pgstead.drills.faults.damage import Struck, beginning, strike


@dataclass(frozen=True, slots=True)
class Switchover:
    """A switchover to a standby of Patroni's choice.

    `pgstead switchover` does this without `--to`; `clusters.patroni.rolling_restart` says why.
    """

    name: str = "switchover"
    title: str = "a switchover"

    def refused(self, cluster: DrilledCluster) -> str | None:
        """Not possible without a standby."""
        return selection.no_standby(cluster)

    def strike(self, cluster: DrilledCluster) -> Struck:
        """Have Patroni switch over; returns when Patroni says that it is done."""
        members = cluster.scope.members
        leader = members[cluster.leader]
        act = beginning(lambda: api(leader).switchover(leader.name))
        return strike(cluster, f"switched over from {leader.name}", act)


FAULTS = (Switchover(),)
