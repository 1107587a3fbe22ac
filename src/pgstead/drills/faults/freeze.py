"""Frozen machines and processes: their connections stay open, but do not answer."""

from __future__ import annotations

import signal

from pgstead.drills.cluster import DrilledCluster
from pgstead.drills.faults import selection
from pgstead.drills.faults.damage import SingleFault, Struck, beginning, strike
from pgstead.drills.faults.hosts import strike_host
from pgstead.drills.faults.processes import out_of_reach, running, told
from pgstead.drills.faults.repair import Continue, Thaw
from pgstead.platforms.faults import Breakage, HostFault

PROGRAM = "postgres"


def _freeze_leader(cluster: DrilledCluster) -> Struck:
    """Freeze the leader's whole machine, and the others on its host where that is possible."""
    if cluster.host:
        return strike_host(cluster, cluster.host, HostFault.FROZEN)
    return freeze_machine(cluster, cluster.leader)


def _freeze_leaders_postgres(cluster: DrilledCluster) -> Struck:
    """Freeze only PostgreSQL: Patroni keeps running, and has to notice."""
    if cluster.host:  # one command, which tells exactly when
        return strike_host(cluster, cluster.host, HostFault.POSTGRES_FROZEN)
    return freeze_postgres(cluster, cluster.leader)


def freeze_machine(cluster: DrilledCluster, machine: str) -> Struck:
    """Suspend one machine; the others on its host go on."""
    platform = cluster.platform
    boot = platform.power(machine).boot
    act = beginning(lambda: platform.breaking().freeze(machine, boot))
    return strike(cluster, f"froze {machine}", act, undos=[Thaw(machine)])


def freeze_postgres(cluster: DrilledCluster, machine: str) -> Struck:
    """Stop the server's main process, so that it starts no more, and then its children."""
    breaking, found = cluster.platform.breaking(), running(cluster.platform, machine, PROGRAM)

    def freeze() -> None:
        breaking.signal(machine, [found[0].identity], signal.SIGSTOP)
        children = running(cluster.platform, machine, PROGRAM)
        breaking.signal(machine, [one.identity for one in children], signal.SIGSTOP)

    what = f"froze {told(PROGRAM, found)} on {machine}"
    return strike(cluster, what, beginning(freeze), undos=[Continue(machine, PROGRAM)])


LEADER_FROZEN = SingleFault(
    "leader-frozen",
    "the leader's machine frozen",
    _freeze_leader,
    [selection.too_few_standbys, selection.cannot(Breakage.FREEZE)],
)

FAULTS = (
    LEADER_FROZEN,
    SingleFault(
        "postgres-frozen",
        "PostgreSQL alone frozen on the leader",
        _freeze_leaders_postgres,
        [
            selection.too_few_standbys,
            lambda cluster: out_of_reach(cluster, cluster.leader, PROGRAM),
        ],
    ),
)
