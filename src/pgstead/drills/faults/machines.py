"""Machines without power: nothing on them answers or restarts."""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace

from pgstead.clusters.groups import layers
from pgstead.drills.cluster import DrilledCluster
from pgstead.drills.faults import selection
from pgstead.drills.faults.damage import Struck, beginning, strike
from pgstead.drills.faults.hosts import strike_host
from pgstead.drills.faults.repair import Start
from pgstead.errors import Refused
from pgstead.platforms.base import Platform
from pgstead.platforms.faults import HostFault

SEEN = 5.0
"""Seconds for faults that may not interrupt anything: long enough for leases to be renewed."""

Names = tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Dead:
    """Cuts the power of some machines at the same moment, until they are started again.

    With `whole_host`, the leader's host dies where that is possible, with all machines on it.
    """

    name: str
    title: str
    whom: Callable[[DrilledCluster], Names]
    unless: Callable[[DrilledCluster], str | None]
    hold: float = 0.0
    whole_host: bool = False

    def refused(self, cluster: DrilledCluster) -> str | None:
        """Not possible if the cluster does not have the machines for it."""
        return self.unless(cluster)

    def strike(self, cluster: DrilledCluster) -> Struck:
        if self.whole_host and cluster.host:
            return strike_host(cluster, cluster.host, HostFault.DEAD)
        return replace(power_off(cluster, self.whom(cluster)), hold=self.hold)


def power_off(cluster: DrilledCluster, names: Names) -> Struck:
    """Cut the power of these machines at the same moment."""
    boots = {name: _boot(cluster.platform, name) for name in names}
    chosen = [cluster.machines[name] for name in names]
    back = Start(tuple(tuple(layer) for layer in layers(chosen)))
    act = beginning(lambda: _power_off(cluster.platform, boots))
    return strike(cluster, f"cut the power of {', '.join(names)}", act, undos=[back])


def _boot(platform: Platform, machine: str) -> str:
    power = platform.power(machine)
    if not power.on:
        raise Refused(f"{machine} is off already")
    return power.boot


def _power_off(platform: Platform, boots: dict[str, str]) -> None:
    with ThreadPoolExecutor(len(boots), thread_name_prefix="power") as pool:
        list(pool.map(platform.power_off, boots.keys(), boots.values()))


def _no_synchronous(cluster: DrilledCluster) -> str | None:
    few = selection.too_few_standbys(cluster)
    return few or (None if cluster.synchronous else "no standby is synchronous")


def _etcd_leader_unknown(cluster: DrilledCluster) -> str | None:
    few = selection.too_few_etcd_members(cluster)
    return few or (None if cluster.etcd_leader else "the leader of etcd is unknown")


def _both_leaders(cluster: DrilledCluster) -> str | None:
    return _etcd_leader_unknown(cluster) or selection.too_few_standbys(cluster)


def _etcd_leader(cluster: DrilledCluster) -> str:
    return cluster.etcd_leader or cluster.etcd[0]


def _etcd_follower(cluster: DrilledCluster) -> str:
    return next(name for name in cluster.etcd if name != cluster.etcd_leader)


def _everything(cluster: DrilledCluster) -> Names:
    return (*cluster.load_balancers, cluster.leader, *cluster.standbys, *cluster.etcd)


LEADER_DEAD = Dead(
    "leader-dead",
    "the leader's machine dead",
    lambda cluster: (cluster.leader,),
    selection.too_few_standbys,
    whole_host=True,
)

FAULTS = (
    LEADER_DEAD,
    Dead(
        "standby-dead",
        "a standby's machine dead",
        lambda cluster: (selection.replica(cluster),),
        selection.too_few_standbys,
        SEEN,
    ),
    Dead(
        "synchronous-standby-dead",
        "the synchronous standby's machine dead",
        lambda cluster: cluster.synchronous[:1],
        _no_synchronous,
        SEEN,
    ),
    Dead(
        "etcd-member-dead",
        "an etcd member's machine dead",
        lambda cluster: (_etcd_follower(cluster),),
        selection.too_few_etcd_members,
        SEEN,
    ),
    Dead(
        "etcd-leader-dead",
        "the machine of etcd's leader dead",
        lambda cluster: (_etcd_leader(cluster),),
        _etcd_leader_unknown,
        SEEN,
    ),
    Dead(
        "both-leaders-dead",
        "the machines of the leader and of etcd's leader dead",
        lambda cluster: (cluster.leader, _etcd_leader(cluster)),
        _both_leaders,
    ),
    Dead(
        "all-dead",
        "the whole cluster without power at once",
        _everything,
        selection.nothing,
        SEEN,
    ),
)
