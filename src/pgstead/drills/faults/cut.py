"""The leader is cut off: packets to others, from others, or both are dropped silently."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial

from pgstead.drills.cluster import DrilledCluster
from pgstead.drills.faults import selection
from pgstead.drills.faults.damage import SingleFault, Struck, ending, strike
from pgstead.drills.faults.repair import Mend
from pgstead.platforms.faults import Breakage, Cut

LASTS = 20.0
"""Seconds for a cut that causes no failover, since Patroni still reaches etcd."""

AFTERWARDS = 10.0
"""A cut from etcd lasts so many seconds longer than the leader's lease."""

WAYS = {
    "": ("in both directions", True, True),
    "-sent": ("what it sends", True, False),
    "-received": ("what it receives", False, True),
}
"""What is dropped, by the end of the fault's name: in words, sent packets, received packets."""


def _cut_off(
    peers: Callable[[DrilledCluster], tuple[str, ...]],
    lasts: Callable[[DrilledCluster], float],
    cluster: DrilledCluster,
    *,
    sent: bool,
    received: bool,
) -> Struck:
    cut = replace(between(cluster, cluster.leader, peers(cluster)), sent=sent, received=received)
    what = f"{cluster.leader} loses {direction(cut)} {', '.join(cut.peers)}"
    return replace(lose(cluster, cut, what), hold=lasts(cluster))


def between(cluster: DrilledCluster, machine: str, others: Sequence[str]) -> Cut:
    """All packets between a machine and others; beside another stack, only those of this one."""
    machines = cluster.machines
    # A load balancer has no private address of its own, but sends from that of its host.
    private = {one.address: one.private_address for one in machines.values() if one.private_address}
    addresses = {name: machines[name].address for name in others}
    peers = {name: private.get(address, address) for name, address in addresses.items()}
    among = selection.own_ports(cluster) if selection.stacks_beside(cluster, machine) else ()
    return Cut(machine, machines[machine].peer_address, peers, among=among)


def direction(cut: Cut) -> str:
    """Which packets are lost, in words that the peers' names follow."""
    if cut.sent and cut.received:
        return "packets to and from"
    return "packets to" if cut.sent else "packets from"


def lose(cluster: DrilledCluster, cut: Cut, what: str) -> Struck:
    act = ending(lambda: cluster.platform.breaking().cut(cut))
    return strike(cluster, what, act, undos=[Mend(cut.machine)])


def _beyond_the_lease(cluster: DrilledCluster) -> float:
    return selection.lease(cluster) + AFTERWARDS


def _a_while(cluster: DrilledCluster) -> float:
    del cluster
    return LASTS


_FROM = (
    ("etcd", "etcd", lambda cluster: cluster.etcd, selection.no_etcd, _beyond_the_lease),
    ("standbys", "the standbys", lambda cluster: cluster.standbys, selection.no_standby, _a_while),
    (
        "load-balancer",
        "the load balancer",
        lambda cluster: cluster.load_balancers,
        selection.no_load_balancer,
        _a_while,
    ),
)

FAULTS = tuple(
    SingleFault(
        f"cut-{name}{end}",
        f"the leader cut off from {title}, {words}",
        partial(_cut_off, peers, lasts, sent=sent, received=received),
        [unless, selection.cannot(Breakage.CUT)],
    )
    for name, title, peers, unless, lasts in _FROM
    for end, (words, sent, received) in WAYS.items()
)
