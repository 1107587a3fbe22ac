"""The cluster that a drill breaks: who leads, who follows, which standbys commits wait for."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from pathlib import Path

from pgstead.clients.patroni import ClusterView
from pgstead.clusters.etcd.view import roles
from pgstead.clusters.groups import Groups, PatroniScope
from pgstead.clusters.patroni import view as patroni_view
from pgstead.drills.host import NO_HOSTS, LeaderHost, leader_host, why_not_whole
from pgstead.errors import NotReady, SpecError
from pgstead.machine import Machine
from pgstead.membership import LoadBalancer
from pgstead.platforms.base import Platform


@dataclass(frozen=True, slots=True)
class DrilledCluster:
    """A healthy cluster right before a round; all names are those of machines.

    `synchronous` are the `standbys` that commits may wait for. `etcd` is empty and `etcd_leader`
    None if the stack has no etcd of its own. The file `notes` says what has to be repaired, from
    before each fault until it is: for the next command if the drill is killed (`faults.notes`).
    `host` is the leader's, if faults can hit all of it; otherwise `no_host` says why they cannot.
    """

    platform: Platform
    groups: Groups
    scope: PatroniScope
    leader: str
    standbys: tuple[str, ...]
    synchronous: tuple[str, ...]
    etcd: tuple[str, ...]
    etcd_leader: str | None
    load_balancers: tuple[str, ...]
    notes: Path | None = None
    host: LeaderHost | None = None
    no_host: str = NO_HOSTS
    share_notes: Callable[[object], None] | None = field(default=None, compare=False)

    @property
    def machines(self) -> Mapping[str, Machine]:
        return self.groups.machines


def look(platform: Platform, groups: Groups, notes: Path | None = None) -> DrilledCluster:
    """Look at the cluster now; `notes` is the file in which faults note what has to be repaired.

    Raises `NotReady` or `ClientError` if there is no leader, or nobody answers.
    """
    scope = scope_of(groups)
    seen = patroni_view.ask(scope)
    if seen is None:
        raise NotReady("no Patroni member answers", hint="see `pgstead status`")
    leader = _leader(seen[0], scope)
    standbys = {
        machine: member.is_synchronous
        for member in seen[0].members
        if not member.is_leader and (machine := scope.machine_of(member.name))
    }
    etcd = {k: role for each in groups.etcd.values() for k, role in roles(each).items()}
    no_host = why_not_whole(platform, groups, leader)
    return DrilledCluster(
        platform,
        groups,
        scope,
        leader,
        tuple(standbys),
        tuple(machine for machine, synchronous in standbys.items() if synchronous),
        tuple(name for each in groups.etcd.values() for name in each.members),
        next((name for name, role in etcd.items() if role == "leader"), None),
        balancers(groups),
        notes,
        None if no_host else leader_host(groups, scope, leader),
        no_host or "",
    )


def scope_of(groups: Groups) -> PatroniScope:
    """The one Patroni cluster. Raises `SpecError` if there is none, or more than one."""
    scopes = list(groups.patroni.values())
    if len(scopes) != 1:
        names = ", ".join(groups.patroni) or "none"
        raise SpecError(
            f"a drill needs exactly one Patroni cluster; this stack has {names}",
            hint="without Patroni, no server takes over from a broken one",
        )
    return scopes[0]


def balancers(groups: Groups) -> tuple[str, ...]:
    machines = groups.machines.items()
    return tuple(name for name, one in machines if isinstance(one.membership, LoadBalancer))


def _leader(view: ClusterView, scope: PatroniScope) -> str:
    machine = scope.machine_of(view.leader.name) if view.leader else None
    if machine is None:
        raise NotReady("Patroni has no leader", hint="see `pgstead status`")
    return machine
