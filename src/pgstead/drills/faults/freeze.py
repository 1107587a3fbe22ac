"""Frozen machines and processes: their connections stay open, but do not answer."""

from __future__ import annotations

import signal
from dataclasses import dataclass

from pgstead.drills.cluster import DrilledCluster
from pgstead.drills.faults import selection
from pgstead.drills.faults.damage import Struck, beginning, strike
from pgstead.drills.faults.hosts import strike_host
from pgstead.drills.faults.processes import out_of_reach, running, told
from pgstead.drills.faults.repair import Continue, Thaw
from pgstead.platforms.faults import Breakage, HostFault

PROGRAM = "postgres"


@dataclass(frozen=True, slots=True)
class LeaderFrozen:
    """Freezes the leader's whole machine, and the others on its host where that is possible."""

    name: str = "leader-frozen"
    title: str = "the leader's machine frozen"

    def refused(self, cluster: DrilledCluster) -> str | None:
        """Not possible if nobody could take over, or the platform cannot freeze machines."""
        few = selection.too_few_standbys(cluster)
        return few or cluster.platform.breaking().cannot(Breakage.FREEZE, cluster.leader)

    def strike(self, cluster: DrilledCluster) -> Struck:
        if cluster.host:
            return strike_host(cluster, cluster.host, HostFault.FROZEN)
        return freeze_machine(cluster, cluster.leader)


@dataclass(frozen=True, slots=True)
class PostgresFrozen:
    """Freezes only PostgreSQL: Patroni keeps running, and has to notice."""

    name: str = "postgres-frozen"
    title: str = "PostgreSQL alone frozen on the leader"

    def refused(self, cluster: DrilledCluster) -> str | None:
        """Not possible if nobody could take over, or no signal can be sent."""
        few = selection.too_few_standbys(cluster)
        return few or out_of_reach(cluster.platform, cluster.leader, PROGRAM)

    def strike(self, cluster: DrilledCluster) -> Struck:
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


FAULTS = (LeaderFrozen(), PostgresFrozen())
