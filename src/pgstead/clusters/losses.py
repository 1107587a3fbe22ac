"""What becomes of a cluster's writes when one host is lost, or two at once. Pure.

Each answer is the worst case: the leader may be on any host whose server may lead.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass
from enum import StrEnum
from itertools import combinations

from pgstead.clusters.groups import Groups, PatroniScope, group
from pgstead.machine import Machine
from pgstead.membership import LoadBalancer


class Writes(StrEnum):
    """They continue; do so after a failover, if the leader was lost; wait; or fail."""

    CONTINUE = "continue"
    FAILOVER = "failover"
    WAIT = "wait"
    STOP = "stop"


@dataclass(frozen=True, slots=True)
class Loss:
    """The loss of `hosts`, with these `machines`, for one Patroni cluster.

    `reason` says why writes wait or stop, or what they lack while they go on.
    """

    cluster: str
    hosts: tuple[str, ...]
    machines: tuple[str, ...]
    writes: Writes
    reason: str = ""

    @property
    def survived(self) -> bool:
        """Whether applications write again without anybody's help."""
        return self.writes in (Writes.CONTINUE, Writes.FAILOVER)


def losses(machines: Iterable[Machine], hosts: Mapping[str, str]) -> tuple[Loss, ...]:
    """Of each host, then of each two; `hosts` is by machine. None if there is only one host."""
    groups, names = group(machines), sorted(set(hosts.values()))
    sizes = (size for size in (1, 2) if size < len(names))
    there = {
        some: tuple(name for name in groups.machines if hosts.get(name) in some)
        for size in sizes
        for some in combinations(names, size)
    }
    return tuple(
        Loss(scope.name, some, lost, *_outcome(groups, scope, lost))
        for scope in groups.patroni.values()
        for some, lost in there.items()
    )


def _outcome(groups: Groups, scope: PatroniScope, lost: Collection[str]) -> tuple[Writes, str]:
    etcd = groups.etcd.get(scope.first.etcd_cluster or "")
    if set(scope.may_lead) <= set(lost):
        return Writes.STOP, "no server is left that may lead"
    if etcd is None or 2 * len(etcd.members.keys() - lost) > len(etcd.members):
        spared = set(scope.may_lead).isdisjoint(lost)
        found = (Writes.CONTINUE, "") if spared else _after_failover(scope, lost)
    elif scope.first.settings.get("failsafe_mode") and scope.members.keys().isdisjoint(lost):
        # The leader goes on for as long as every member answers it (patroni.ha).
        found = Writes.CONTINUE, "etcd has no quorum, so no failover is possible"
    else:
        return Writes.STOP, "etcd has no quorum"
    balancers = _balancers(groups, scope)
    if found[0] is not Writes.STOP and balancers and balancers <= set(lost):
        return Writes.STOP, "no load balancer is left"
    return found


def _after_failover(scope: PatroniScope, lost: Collection[str]) -> tuple[Writes, str]:
    """Patroni asks fewer than `node_count` standbys if there are fewer; if strict, at least one."""
    settings = scope.first.settings
    gone = sum(name in lost for name in scope.may_lead)
    if not settings.get("synchronous_mode"):
        return Writes.FAILOVER, "the last writes may be lost"
    if gone > settings.get("synchronous_node_count", 1):
        why = "if one of them led, no standby is sure to have every write"
        return Writes.STOP, f"{why} (node_count: {gone} would see to that)"
    if len(scope.may_lead) - gone > 1:
        return Writes.FAILOVER, ""
    if not settings.get("synchronous_mode_strict"):
        return Writes.FAILOVER, "no standby confirms them meanwhile"
    # For want of a candidate, any member acknowledges commits.
    if others := [name for name in scope.members if name not in (*lost, *scope.may_lead)]:
        return Writes.FAILOVER, f"{' or '.join(others)} has to confirm them meanwhile"
    return Writes.WAIT, "replication is strict, and no standby is left"


def _balancers(groups: Groups, scope: PatroniScope) -> set[str]:
    """Those in front of the cluster; one that finds its servers by DNS counts for every cluster."""
    if len(groups.patroni) > 1:
        return set(scope.balancers)
    return {name for name, m in groups.machines.items() if isinstance(m.membership, LoadBalancer)}
