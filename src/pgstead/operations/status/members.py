"""The status of one member: its role, its state, and why it is not healthy."""

from __future__ import annotations

import math
from collections.abc import Mapping
from dataclasses import dataclass, replace
from functools import partial

from pgstead import deadline
from pgstead.agent.postgres.work import CRASH_RECOVERY, LET_IT_FINISH, STARTING
from pgstead.agent.services.states import FAILED
from pgstead.clients import pgbouncer
from pgstead.clients.etcd import EtcdClient
from pgstead.clients.haproxy import HaproxyClient
from pgstead.clients.patroni import ClusterView
from pgstead.clients.postgres import Login, answers
from pgstead.clusters import balancer, condition, services, work
from pgstead.clusters.condition import Condition
from pgstead.clusters.groups import api, group, status_of
from pgstead.clusters.servers import StackView
from pgstead.connection import host_port
from pgstead.deadline import Question
from pgstead.errors import ClientError, PgsteadError
from pgstead.machine import Machine
from pgstead.membership import (
    POOLER,
    AlertSender,
    EtcdMember,
    LoadBalancer,
    PatroniMember,
    StandaloneServer,
    Watcher,
)
from pgstead.operations.disks import missing_disk
from pgstead.operations.results import STANDBY_LEADER, MemberStatus
from pgstead.operations.switchover import NEVER

PRIMARY = "primary"
"""HAProxy's proxy that must have exactly one server up."""

_POWER_SECONDS = 5.0
"""Seconds for the platform to say whether a machine is on, which every check asks."""

_TIMEOUT_SECONDS = 2.0
"""A question that took so long to fail has timed out; a refusal comes at once."""

SILENT = "does not answer"
_POOLER_IS_SILENT = "its connection pooler does not answer"
SHUT_OUT = "allow_from shuts this computer out"
STOPPED = "stopped"
MAINTENANCE = "in maintenance"
NO_WRITES = "takes no writes"
NO_SPACE = "no space"
NO_DISK = "disk missing"
HOST_IS_LATE = "no answer in time from its host or platform"
AWAY = (STOPPED, MAINTENANCE, NO_DISK)


@dataclass(frozen=True, slots=True)
class Clusters:
    """The state that Patroni and etcd report of their clusters.

    `patroni` is None if no member answers. `etcd` has each etcd member's role, by machine.
    """

    patroni: ClusterView | None
    etcd: Mapping[str, str]


def member_status(machine: Machine, clusters: Clusters, view: StackView) -> MemberStatus:
    member = machine.membership
    if isinstance(member, EtcdMember):
        return _etcd(machine, member, clusters.etcd.get(machine.name, ""))
    if isinstance(member, PatroniMember):
        return _patroni(machine, member, clusters.patroni)
    if isinstance(member, LoadBalancer):
        follows = clusters.patroni is not None and clusters.patroni.follows
        return _balancer(machine, member, view, STANDBY_LEADER if follows else "leader")
    if isinstance(member, Watcher):
        return MemberStatus(machine.name, "sentinel", "running", "")
    if isinstance(member, AlertSender):
        return MemberStatus(machine.name, "alerts", "running", "")
    return _standalone(machine, member)


def _etcd(machine: Machine, member: EtcdMember, role: str) -> MemberStatus:
    """An etcd member: unhealthy if it does not answer or has no leader; needs no login."""
    client = EtcdClient([(member.address, member.client_port)], member.operator)
    health = client.health(member.address, member.client_port)
    return MemberStatus(
        machine.name,
        f"etcd {role}".rstrip(),
        "healthy" if health.ok else NO_SPACE if health.no_space else "unhealthy",
        host_port(member.address, member.client_port),
        healthy=health.ok,
        reason=health.reason if health.alarmed else "",
    )


def _patroni(machine: Machine, member: PatroniMember, view: ClusterView | None) -> MemberStatus:
    """A Patroni member, as its cluster sees it.

    The member itself must agree: the cluster still lists one that died a moment ago as healthy.
    It also lists whoever holds the lock as a running leader, before its promotion has ended and
    after it has stepped down. A member that is listed as down is not asked for its state, which
    takes Patroni seconds to tell while PostgreSQL is down.
    """
    listed = view.member(member.name) if view else None
    own = None if listed else status_of(member)
    seen = listed if listed and api(member).answers() else None
    if seen and seen.role == "leader" and seen.serves and not api(member).leads():
        seen = replace(seen, state=NO_WRITES)
    if seen and seen.serves and (state := _server_state(member)) != "running":
        seen = replace(seen, state=state)
    alone = f"{own.state}, without etcd" if own else SILENT
    return MemberStatus(
        machine.name,
        seen.role.replace("_", " ") if seen else own.role if own else "patroni",
        seen.state if seen else alone,
        host_port(member.address, member.port),
        lag=seen.lag if seen else None,
        timeline=seen.timeline if seen else None,
        is_silent=not (seen or own),
        pending_restart=bool(seen and seen.pending_restart),
        healthy=bool(seen and seen.serves),
        reason="it does not stream" if seen and seen.state == "running" and not seen.serves else "",
        never_leads=bool(listed.tags.get(NEVER)) if listed else member.never_leads,
    )


def _server_state(member: PatroniMember) -> str:
    """Patroni says `unknown` if its query fails while it takes the server for running."""
    own = status_of(member)
    return own.state if own and own.state != "unknown" else SILENT


def _balancer(
    machine: Machine, member: LoadBalancer, view: StackView, leader: str = "leader"
) -> MemberStatus:
    """A load balancer; where its `allow_from` shuts us out, it is asked on its machine."""
    state, healthy, is_silent, up, pools = "running", True, False, 0, None
    closed = balancer.shut_out(member) is not None
    if member.statistics_port:
        proxy = HaproxyClient(member.address, member.statistics_port, member.operator)
        try:
            servers, closed = proxy.servers(), False
        except ClientError:
            servers = balancer.servers(view.platform, machine.name) if member.allow_from else ()
            closed = closed or bool(servers)
        up = sum(server.up for server in servers if server.proxy == PRIMARY)
        healthy, is_silent = up == 1, not servers
        state = (
            f"to the {leader}" if healthy else f"{up} servers take writes" if servers else SILENT
        )
    if member.pooler_port is not None:
        place = (member.address, member.pooler_port, POOLER, member.pooler_password)
        try:
            pools = pgbouncer.pools(Login(*place, member.operator.ca))
            state = f"{state}; {pools}"
        except ClientError:
            if not closed:
                state, healthy, is_silent = _POOLER_IS_SILENT, False, True
    if closed and healthy:
        state = f"{state}; {SHUT_OUT}"
    address = host_port(member.address, member.port)
    return MemberStatus(
        machine.name,
        "load balancer",
        state,
        address,
        healthy=healthy,
        reason=SHUT_OUT if closed and not healthy else "",
        primaries=up,
        is_silent=is_silent,
        pools=pools,
    )


def _standalone(machine: Machine, member: StandaloneServer) -> MemberStatus:
    role = member.access.superuser
    healthy = answers(Login(member.address, member.port, role.name, role.password, member.ca))
    state, pools = "running" if healthy else SILENT, None
    if healthy and member.pooler_port is not None:
        login = Login(member.address, member.pooler_port, POOLER, member.pooler_password, member.ca)
        try:
            pools = pgbouncer.pools(login)
            state = f"{state}; {pools}"
        except ClientError:
            state, healthy = _POOLER_IS_SILENT, False
    return MemberStatus(
        machine.name,
        "standalone",
        state,
        host_port(member.address, member.port),
        healthy=healthy,
        pools=pools,
        is_silent=not healthy,
    )


def silent_member(machine: Machine) -> MemberStatus:
    """The status of a member whose server has not answered by the deadline."""
    member, role, address = machine.membership, "", ""
    if isinstance(member, EtcdMember):
        role, address = "etcd", host_port(member.address, member.client_port)
    elif isinstance(member, PatroniMember | LoadBalancer | StandaloneServer):
        roles = {PatroniMember: "patroni", LoadBalancer: "load balancer"}
        role, address = (
            roles.get(type(member), "standalone"),
            host_port(member.address, member.port),
        )
    return MemberStatus(machine.name, role, SILENT, address, healthy=False, is_silent=True)


def with_power(
    seen: MemberStatus, view: StackView, inside: Question[Condition | None] | None
) -> MemberStatus:
    """Mark a member as stopped if its machine is off."""
    if inside is not None:  # the processes of that question would make the machine look on
        inside.is_done_within(min(condition.SECONDS, deadline.left() / 2))
    seconds = _POWER_SECONDS if deadline.is_set() else math.inf
    try:
        power = Question(partial(view.platform.power, seen.machine), seconds).answer_or(None)
    except PgsteadError as error:  # unknown: assume that it is on
        return replace(seen, reason=error.message)
    if power is None:
        return replace(seen, healthy=False, reason=HOST_IS_LATE)
    return seen if power.on else replace(seen, state=STOPPED, lag=None, healthy=False)


def with_missing_disk(seen: MemberStatus, machine: Machine, view: StackView) -> MemberStatus:
    """Add the missing disk, if there is one, to a member that is down."""
    if seen.healthy or seen.reason == HOST_IS_LATE:
        return seen
    reason = Question(partial(missing_disk, view.platform, machine)).answer_or("")
    return replace(seen, state=NO_DISK, lag=None, reason=reason) if reason else seen


def with_recovery(seen: MemberStatus, machine: Machine, view: StackView) -> MemberStatus | None:
    """Add how far the machine's PostgreSQL is in its recovery; None if none is seen.

    A standby replays WAL at every start, so its state says nothing of a crash.
    """
    if seen.state == STOPPED and seen.is_silent:  # it is off
        return None
    folder = group([machine], platform=view.platform).folders.get(machine.name)
    if recovery := work.crash_recovery(folder):
        return replace(seen, state=CRASH_RECOVERY, lag=None, reason=f"{recovery}; {LET_IT_FINISH}")
    replay = work.replay_left(folder) if seen.state == STARTING and not seen.reason else ""
    return replace(seen, reason=replay) if replay else None


def with_cause(seen: MemberStatus, down: services.Down, waited: float) -> MemberStatus:
    """Add to an unhealthy member its services that are down, or how long it was silent."""
    if seen.state == STOPPED and not any(service.state == FAILED for service in down):
        return seen
    if down:  # a service that keeps failing has no process most of the time
        state = SILENT if seen.state == STOPPED else seen.state
        return replace(seen, state=state, reason=services.in_words(down), services_down=down)
    if seen.is_silent and not seen.reason and waited >= _TIMEOUT_SECONDS:
        return replace(seen, reason=f"no answer within {waited:.0f} s")
    return seen
