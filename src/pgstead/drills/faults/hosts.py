"""Faults of the leader's whole host: all of the stack's machines there, at the same moment."""

from __future__ import annotations

from typing import cast

from pgstead.drills.cluster import DrilledCluster
from pgstead.drills.faults import selection
from pgstead.drills.faults.damage import SingleFault, Struck, strike
from pgstead.drills.faults.repair import RestoreHost
from pgstead.drills.host import LeaderHost
from pgstead.errors import Refused
from pgstead.platforms.faults import BreaksHosts, HostFault

_DID = {
    HostFault.DEAD: "killed and silenced the host of {all}",
    HostFault.UNPLUGGED: "unplugged the host of {all}",
    HostFault.FROZEN: "froze the host of {all}",
    HostFault.POSTGRES_FROZEN: "froze postgres on {leader}",
}


def strike_host(cluster: DrilledCluster, host: LeaderHost, how: HostFault) -> Struck:
    breaking = cast("BreaksHosts", cluster.platform.breaking())
    ports = selection.own_ports(cluster)

    def act() -> float:
        return breaking.break_host(how, host.machines, ports, host.virtual_ip) - host.ahead

    what = _DID[how].format(all=", ".join(host.machines), leader=cluster.leader)
    return strike(cluster, what, act, undos=[RestoreHost(host.machines)])


def _unplug_leader(cluster: DrilledCluster) -> Struck:
    """Everything on the leader's host runs on, but none of the stack's packets passes."""
    if cluster.host is None:
        raise Refused(f"leader-unplugged is not possible now: {cluster.no_host}")
    return strike_host(cluster, cluster.host, HostFault.UNPLUGGED)


FAULTS = (
    SingleFault(
        "leader-unplugged",
        "the leader's host cut off from the network",
        _unplug_leader,
        [selection.too_few_standbys, selection.no_host],
    ),
)
