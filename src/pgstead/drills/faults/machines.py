"""Machines without power: nothing on them answers or restarts."""

from __future__ import annotations

from collections.abc import Callable

from pgstead.clusters.groups import layers
from pgstead.drills.cluster import DrilledCluster
from pgstead.drills.faults import selection
from pgstead.drills.faults.damage import SingleFault, Struck, beginning, strike
from pgstead.drills.faults.hosts import strike_host
from pgstead.drills.faults.repair import Start
from pgstead.errors import Refused
from pgstead.parallel import side_by_side
from pgstead.platforms.base import Platform
from pgstead.platforms.faults import HostFault

SEEN = 5.0
"""Seconds for faults that may not interrupt anything: long enough for leases to be renewed."""

Names = tuple[str, ...]


def dead(
    name: str,
    title: str,
    whom: Callable[[DrilledCluster], Names],
    *checks: selection.Check,
    hold: float = 0.0,
) -> SingleFault:
    """Cuts the power of some machines at the same moment, until they are started again."""
    return SingleFault(name, title, lambda cluster: power_off(cluster, whom(cluster), hold), checks)


def _kill_leader(cluster: DrilledCluster) -> Struck:
    """The leader's host dies where that is possible, with all machines on it."""
    if cluster.host:
        return strike_host(cluster, cluster.host, HostFault.DEAD)
    return power_off(cluster, (cluster.leader,))


def power_off(cluster: DrilledCluster, names: Names, hold: float = 0.0) -> Struck:
    """Cut the power of these machines at the same moment."""
    platform = cluster.platform
    boots = {name: _boot(platform, name) for name in names}
    chosen = [cluster.machines[name] for name in names]
    back = Start(tuple(tuple(layer) for layer in layers(chosen)))
    act = beginning(lambda: side_by_side(lambda name: platform.power_off(name, boots[name]), boots))
    return strike(cluster, f"cut the power of {', '.join(names)}", act, undos=[back], hold=hold)


def _boot(platform: Platform, machine: str) -> str:
    power = platform.power(machine)
    if not power.on:
        raise Refused(f"{machine} is off already")
    return power.boot


def _no_synchronous(cluster: DrilledCluster) -> str | None:
    return None if cluster.synchronous else "no standby is synchronous"


def _etcd_leader_unknown(cluster: DrilledCluster) -> str | None:
    few = selection.too_few_etcd_members(cluster)
    return few or (None if cluster.etcd_leader else "the leader of etcd is unknown")


def _etcd_leader(cluster: DrilledCluster) -> str:
    return cluster.etcd_leader or cluster.etcd[0]


def _etcd_follower(cluster: DrilledCluster) -> str:
    return next(name for name in cluster.etcd if name != cluster.etcd_leader)


def _everything(cluster: DrilledCluster) -> Names:
    return (*cluster.load_balancers, cluster.leader, *cluster.standbys, *cluster.etcd)


LEADER_DEAD = SingleFault(
    "leader-dead", "the leader's machine dead", _kill_leader, [selection.too_few_standbys]
)

FAULTS = (
    LEADER_DEAD,
    dead(
        "standby-dead",
        "a standby's machine dead",
        lambda cluster: (selection.replica(cluster),),
        selection.too_few_standbys,
        hold=SEEN,
    ),
    dead(
        "synchronous-standby-dead",
        "the synchronous standby's machine dead",
        lambda cluster: cluster.synchronous[:1],
        selection.too_few_standbys,
        _no_synchronous,
        hold=SEEN,
    ),
    dead(
        "etcd-member-dead",
        "an etcd member's machine dead",
        lambda cluster: (_etcd_follower(cluster),),
        selection.too_few_etcd_members,
        hold=SEEN,
    ),
    dead(
        "etcd-leader-dead",
        "the machine of etcd's leader dead",
        lambda cluster: (_etcd_leader(cluster),),
        _etcd_leader_unknown,
        hold=SEEN,
    ),
    dead(
        "both-leaders-dead",
        "the machines of the leader and of etcd's leader dead",
        lambda cluster: (cluster.leader, _etcd_leader(cluster)),
        _etcd_leader_unknown,
        selection.too_few_standbys,
    ),
    dead("all-dead", "the whole cluster without power at once", _everything, hold=SEEN),
)
