"""The leader's host, where machines share hosts: whether a drill can break all of it."""

from __future__ import annotations

import time
from contextlib import closing
from dataclasses import dataclass

import psutil

from pgstead.clients.postgres import Login, verified
from pgstead.clusters.groups import Groups, PatroniScope
from pgstead.drills.table import SECONDS
from pgstead.drills.wire import Patience, Wire, connect
from pgstead.errors import Refused
from pgstead.membership import LoadBalancer
from pgstead.pem_files import pem_file
from pgstead.platforms.base import Platform
from pgstead.platforms.faults import Breakage, BreaksHosts

NO_HOSTS = "only on the platform hosts; the `cut-` faults are similar"


@dataclass(frozen=True, slots=True)
class LeaderHost:
    """The stack's `machines` on the leader's host; `ahead` is its clock minus `time.monotonic`."""

    address: str
    machines: tuple[str, ...]
    virtual_ip: str | None
    ahead: float
    private_address: str | None = None


def why_not_whole(
    platform: Platform, groups: Groups, member: str, host: str = "the leader's host"
) -> str | None:
    """Why a fault cannot hit a member's whole host; None if it can. `host` names it there."""
    breaking = platform.breaking()
    if not isinstance(breaking, BreaksHosts):
        return NO_HOSTS
    address = groups.machines[member].address
    for cluster in groups.etcd.values():
        left = [one for one in cluster.members.values() if one.address != address]
        if 2 * len(left) <= len(cluster.members):
            return f"without {host}, etcd has no majority"
    if {one.address for one in _balancers(groups)} == {address}:
        return f"the only load balancer is on {host}"
    if address in _own_addresses():
        return f"pgstead runs on {host}"
    return breaking.cannot(Breakage.CUT, member)


def leader_host(groups: Groups, scope: PatroniScope, leader: str) -> LeaderHost:
    """Raises `ClientError` if the leader does not answer."""
    with closing(connect_as_superuser(scope, leader)) as wire:
        _, ahead = min(_clock(wire) for _ in range(5))
    return _host_of(groups, leader, ahead)


def whole_host(platform: Platform, groups: Groups, member: str) -> LeaderHost:
    """A member's host, whose clock is taken to be right. Raises `Refused` if it must be spared."""
    if reason := why_not_whole(platform, groups, member, f"the host of {member}"):
        raise Refused(reason)
    return _host_of(groups, member, time.time() - time.monotonic())


def _host_of(groups: Groups, member: str, ahead: float) -> LeaderHost:
    address = groups.machines[member].address
    here = tuple(name for name, one in groups.machines.items() if one.address == address)
    virtual = next((one.virtual_ip for one in _balancers(groups) if one.address == address), None)
    return LeaderHost(address, here, virtual, ahead, groups.machines[member].private_address)


def connect_as_superuser(scope: PatroniScope, machine: str, database: str = "postgres") -> Wire:
    """Connect straight to that member. Raises `ClientError`."""
    from psycopg.conninfo import make_conninfo  # noqa: PLC0415 - heavy: a tenth of a second

    member, role = scope.members[machine], scope.access.superuser
    login = Login(
        member.address, member.port, role.name, role.password, member.operator.ca, database
    )
    with pem_file(login.ca) as ca:
        uri = make_conninfo(**verified(login, ca, int(SECONDS)), application_name="pgstead-drill")
        return connect(uri, Patience(SECONDS))


def _clock(wire: Wire) -> tuple[float, float]:
    """The round trip, which limits the error, and the server's time minus `time.monotonic`."""
    asked = time.monotonic()
    there = float(wire.rows("SELECT extract(epoch FROM clock_timestamp())")[0][0] or 0)
    answered = time.monotonic()
    return answered - asked, there - (asked + answered) / 2


def _balancers(groups: Groups) -> list[LoadBalancer]:
    members = (one.membership for one in groups.machines.values())
    return [one for one in members if isinstance(one, LoadBalancer)]


def _own_addresses() -> set[str]:
    return {one.address for some in psutil.net_if_addrs().values() for one in some}
