"""Picks the machines for a fault, and says why a fault is not possible."""

from __future__ import annotations

from collections.abc import Callable

from pgstead.drills.cluster import DrilledCluster
from pgstead.errors import PgsteadError
from pgstead.membership import ETCD_PORT, EtcdMember
from pgstead.platforms.base import SharesHosts
from pgstead.platforms.faults import Breakage
from pgstead.platforms.guests.roles import served

Check = Callable[[DrilledCluster], str | None]
"""Says why a fault is not possible; None if it is."""

MAJORITY = 3
"""The fewest members of an etcd cluster that can lose one."""

TTL = 30
"""Patroni's default for `ttl`, in seconds (its documentation, "Dynamic configuration")."""


def cannot(breakage: Breakage) -> Check:
    """A check that the platform can do this to the leader's machine."""
    return lambda cluster: cluster.platform.breaking().cannot(breakage, cluster.leader)


def error_of(attempt: Callable[[], object]) -> str | None:
    """For a check that has to try something: the message of its error, if it raises one."""
    try:
        attempt()
    except PgsteadError as error:
        return error.message
    return None


def stacks_beside(cluster: DrilledCluster, machine: str) -> tuple[str, ...]:
    """The other stacks on its host, which no fault may touch."""
    platform = cluster.platform
    return platform.stacks_beside_machine(machine) if isinstance(platform, SharesHosts) else ()


def own_ports(cluster: DrilledCluster) -> tuple[int, ...]:
    """Those that the stack's packets go to or come from."""
    machines = cluster.machines.values()
    ports = {port for machine in machines for port, _, _ in served(machine)}
    has_etcd = any(isinstance(machine.membership, EtcdMember) for machine in machines)
    return tuple(sorted(ports if has_etcd else {*ports, ETCD_PORT}))


def no_host(cluster: DrilledCluster) -> str | None:
    """Why the leader's host cannot be broken as a whole; None if it can."""
    return None if cluster.host else cluster.no_host


def no_standby(cluster: DrilledCluster) -> str | None:
    """Why there is no standby to break; None if there is one."""
    return None if cluster.standbys else "there is no standby"


def too_few_standbys(cluster: DrilledCluster) -> str | None:
    """Why the cluster cannot lose a PostgreSQL server; None if it can.

    In strict synchronous mode the leader accepts writes only while a standby confirms them, so a
    new leader needs another standby (Patroni's documentation, "Replication modes").
    """
    members = cluster.scope.members
    apart = [name for name in cluster.standbys if name in members and members[name].never_leads]
    if apart and len(apart) == len(cluster.standbys):
        return "no standby may lead"
    if len(cluster.standbys) == 1 and is_strict(cluster):
        return "in strict synchronous mode with one standby, writes would wait for both servers"
    return no_standby(cluster)


def is_strict(cluster: DrilledCluster) -> bool:
    """Whether writes wait while there is no synchronous standby."""
    settings = cluster.scope.first.settings
    return bool(settings.get("synchronous_mode") and settings.get("synchronous_mode_strict"))


def too_few_etcd_members(cluster: DrilledCluster) -> str | None:
    """Why etcd cannot lose a member; None if it can."""
    if no_etcd(cluster) or len(cluster.etcd) >= MAJORITY:
        return no_etcd(cluster)
    return f"etcd has only {len(cluster.etcd)} members: without one of them it has no majority"


def no_etcd(cluster: DrilledCluster) -> str | None:
    """Why etcd cannot be broken at all; None if it can."""
    return None if cluster.etcd else "the stack has no etcd of its own"


def no_load_balancer(cluster: DrilledCluster) -> str | None:
    """Why no load balancer can be broken; None if one can."""
    return None if cluster.load_balancers else "the stack has no load balancer"


def no_database(cluster: DrilledCluster) -> str | None:
    """Why the drill's tables cannot be reached as the superuser; None if they can."""
    return None if cluster.scope.access.databases else "there is no application database"


def lease(cluster: DrilledCluster) -> float:
    """Seconds for which a leader that is gone keeps the leader key."""
    return float(cluster.scope.first.settings.get("ttl", TTL))


def replica(cluster: DrilledCluster) -> str:
    """A standby that commits do not wait for, if possible; there is at least one."""
    others = [name for name in cluster.standbys if name not in cluster.synchronous]
    return (others or list(cluster.standbys))[-1]
