"""Asks one member and its host, and gives its row of the status with the facts behind it."""

from __future__ import annotations

import math
from collections.abc import Mapping
from dataclasses import dataclass, replace
from functools import partial

from pgstead import deadline
from pgstead.agent.health.facts import (
    NO_ANSWER,
    NOT_ASKED,
    BalancerAnswer,
    EtcdAnswer,
    Fact,
    Listing,
    MachineFacts,
    PatroniAnswer,
    PoolerQueues,
    Running,
    Unknown,
    has_failed,
)
from pgstead.agent.health.verdicts import SILENT, STOPPED, verdict
from pgstead.agent.postgres.work import CRASH_RECOVERY, LET_IT_FINISH, STARTING
from pgstead.agent.services.states import FAILED
from pgstead.clients import pgbouncer
from pgstead.clients.etcd import EtcdClient
from pgstead.clients.haproxy import HaproxyClient
from pgstead.clients.patroni import ClusterView, NodeStatus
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
from pgstead.operations.availability.switchover import NEVER
from pgstead.operations.common.results import STANDBY_LEADER, MemberStatus
from pgstead.operations.repairs.disks import missing_disk

PRIMARY = "primary"
"""HAProxy's proxy that must have exactly one server up."""

_POWER_SECONDS = 5.0
"""Seconds for the platform to say whether a machine is on, which every check asks."""

_TIMEOUT_SECONDS = 2.0
"""A question that took so long to fail has timed out; a refusal comes at once."""

SHUT_OUT = "allow_from shuts this computer out"
MAINTENANCE = "in maintenance"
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
    if isinstance(member, Watcher | AlertSender):
        role = "sentinel" if isinstance(member, Watcher) else "alerts"
        return _row(MachineFacts(machine.name, answer=Running()), role, "")
    return _standalone(machine, member)


def _row(facts: MachineFacts, role: str, address: str) -> MemberStatus:
    state, healthy, reason, is_silent = verdict(facts)
    return MemberStatus(
        facts.name,
        role,
        state,
        address,
        healthy=healthy,
        reason=reason,
        is_silent=is_silent,
        facts=facts,
    )


def _etcd(machine: Machine, member: EtcdMember, role: str) -> MemberStatus:
    """It needs no login. The state of one that does not answer is `unhealthy` in every release."""
    client = EtcdClient([(member.address, member.client_port)], member.operator)
    health = client.health(member.address, member.client_port)
    answer = EtcdAnswer(health.ok, health.reason if health.alarmed else "", health.no_space)
    address = host_port(member.address, member.client_port)
    row = _row(MachineFacts(machine.name, answer=answer), f"etcd {role}".rstrip(), address)
    return (
        row if health.answered else replace(row, facts=MachineFacts(machine.name, answer=NO_ANSWER))
    )


def _patroni(machine: Machine, member: PatroniMember, view: ClusterView | None) -> MemberStatus:
    """A member that is listed as down is not asked for its state, which Patroni then tells late."""
    listed, address = (
        view.member(member.name) if view else None,
        host_port(member.address, member.port),
    )
    if listed is None:
        own = status_of(member)
        answer = _patroni_answer(member, own) if own else NO_ANSWER
        facts = MachineFacts(machine.name, answer=answer, listing=Unknown("etcd does not list it"))
        row = _row(facts, own.role if own else "patroni", address)
        return replace(row, never_leads=member.never_leads)
    never_leads = bool(listed.tags.get(NEVER))
    if not api(member).answers():
        row = _row(MachineFacts(machine.name, answer=NO_ANSWER), "patroni", address)
        return replace(row, never_leads=never_leads)
    waits = listed.role == "leader" and listed.serves and not api(member).leads()
    facts = MachineFacts(machine.name, listing=Listing(listed.state, listed.serves, waits))
    if listed.serves and not waits:
        facts = replace(facts, answer=_patroni_answer(member, status_of(member)))
    return replace(
        _row(facts, listed.role.replace("_", " "), address),
        lag=listed.lag,
        timeline=listed.timeline,
        pending_restart=listed.pending_restart,
        never_leads=never_leads,
    )


def _patroni_answer(member: PatroniMember, own: NodeStatus | None) -> PatroniAnswer:
    if own is None:
        return PatroniAnswer("unknown")
    return PatroniAnswer(
        own.state,
        own.role,
        own.streams,
        own.watchdog_failed,
        name=member.name,
        standbys=own.standbys,
    )


def _balancer(
    machine: Machine, member: LoadBalancer, view: StackView, leader: str = "leader"
) -> MemberStatus:
    """A load balancer; where its `allow_from` shuts us out, it is asked on its machine."""
    answer: Fact[BalancerAnswer] = BalancerAnswer()
    closed, primaries = balancer.shut_out(member) is not None, 0
    if member.statistics_port:
        proxy = HaproxyClient(member.address, member.statistics_port, member.operator)
        try:
            servers, closed = proxy.servers(), False
        except ClientError:
            servers = balancer.servers(view.platform, machine.name) if member.allow_from else ()
            closed = closed or bool(servers)
        primaries = sum(server.up for server in servers if server.proxy == PRIMARY)
        answer = BalancerAnswer(primaries) if servers else NO_ANSWER
    pools, pooler = _pooler(member, member.operator.ca)
    facts = MachineFacts(
        machine.name, answer=answer, pooler=NOT_ASKED if closed and not pools else pooler
    )
    row = _row(facts, "load balancer", host_port(member.address, member.port))
    parts = [f"to the {leader}" if primaries == 1 and row.healthy else row.state]
    parts += [str(pools)] if pools else []
    parts += [SHUT_OUT] if closed and row.healthy else []
    reason = SHUT_OUT if closed and not row.healthy else row.reason
    return replace(row, state="; ".join(parts), reason=reason, primaries=primaries, pools=pools)


def _pooler(
    member: LoadBalancer | StandaloneServer, ca: str
) -> tuple[pgbouncer.Pools | None, Fact[PoolerQueues]]:
    if member.pooler_port is None:
        return None, NOT_ASKED
    try:
        pools = pgbouncer.pools(
            Login(member.address, member.pooler_port, POOLER, member.pooler_password, ca)
        )
    except ClientError as error:
        return None, Unknown(error.message)
    return pools, PoolerQueues(tuple(pools.each), pools.most, pools.waits)


def _standalone(machine: Machine, member: StandaloneServer) -> MemberStatus:
    role, address = member.access.superuser, host_port(member.address, member.port)
    if not answers(Login(member.address, member.port, role.name, role.password, member.ca)):
        return _row(MachineFacts(machine.name, answer=NO_ANSWER), "standalone", address)
    pools, pooler = _pooler(member, member.ca)
    row = _row(MachineFacts(machine.name, answer=Running(), pooler=pooler), "standalone", address)
    return replace(row, state=f"{row.state}; {pools}", pools=pools) if pools else row


def silent_member(machine: Machine) -> MemberStatus:
    """The status of a member whose server has not answered by the deadline."""
    member, role, address = machine.membership, "", ""
    if isinstance(member, EtcdMember):
        role, address = "etcd", host_port(member.address, member.client_port)
    elif isinstance(member, PatroniMember | LoadBalancer | StandaloneServer):
        roles = {PatroniMember: "patroni", LoadBalancer: "load balancer"}
        role = roles.get(type(member), "standalone")
        address = host_port(member.address, member.port)
    return _row(MachineFacts(machine.name, answer=NO_ANSWER), role, address)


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
        return _out_of_reach(seen, error.message)
    if power is None:
        return replace(_out_of_reach(seen, HOST_IS_LATE), healthy=False)
    return seen if power.on else replace(seen, state=STOPPED, lag=None, healthy=False)


def _out_of_reach(seen: MemberStatus, reason: str) -> MemberStatus:
    """Its platform does not answer for it. The host still lives if the server has answered."""
    facts = seen.facts and replace(seen.facts, is_reached=not has_failed(seen.facts.answer))
    return replace(seen, reason=reason, facts=facts)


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
