"""Turns what was asked from outside the machines into the facts that the rules of health judge."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from functools import partial

from pgstead.agent.health.facts import (
    BALANCER,
    ETCD,
    NOT_ASKED,
    PATRONI,
    STANDALONE,
    Cause,
    ClusterFacts,
    Fact,
    Facts,
    MachineFacts,
    PatroniAnswer,
    PoolerQueues,
    Running,
    Unknown,
)
from pgstead.agent.health.problems import etcd_space, is_subscribers
from pgstead.agent.health.verdicts import SILENT, STOPPED, verdict
from pgstead.agent.services.states import next_step
from pgstead.clients.http import Https
from pgstead.clients.patroni import ClusterView
from pgstead.clusters.groups import PatroniScope, status_of
from pgstead.clusters.postgres.checks import Answers
from pgstead.deadline import Question
from pgstead.errors import PgsteadError
from pgstead.machine import Machine
from pgstead.membership import EtcdMember, LoadBalancer, PatroniMember, StandaloneServer
from pgstead.operations.availability.switchover import NEVER
from pgstead.operations.common.results import MemberStatus
from pgstead.operations.status.members import AWAY, MAINTENANCE, NO_DISK

_KINDS = {
    PatroniMember: PATRONI,
    EtcdMember: ETCD,
    LoadBalancer: BALANCER,
    StandaloneServer: STANDALONE,
}


def machine_facts(machine: Machine, member: MemberStatus, file: object) -> MachineFacts:
    """Its answers, with what its host has added to its row. Queues come with `with_insides`."""
    membership, facts = machine.membership, member.facts or MachineFacts(machine.name)
    cluster = membership.scope if isinstance(membership, PatroniMember) else ""
    facts = replace(
        facts,
        kind=_KINDS.get(type(membership), ""),
        cluster=membership.cluster if isinstance(membership, EtcdMember) else cluster,
        host=member.host,
        rests=member.state == MAINTENANCE,
        pooler=Running() if isinstance(facts.pooler, PoolerQueues) else facts.pooler,
        cause=facts.cause or _cause(member, facts, file),
    )
    condition = member.condition
    if condition is None or member.state in (STOPPED, NO_DISK):
        return facts
    logged = tuple(condition.logged_problems(healthy=member.healthy))
    return replace(
        facts, disks=condition.disks, memory=condition.memory or NOT_ASKED, logged=logged
    )


def _cause(member: MemberStatus, facts: MachineFacts, file: object) -> Cause | None:
    by_answer, down = verdict(facts), member.services_down
    state = member.state.removesuffix(f"; {member.pools}")
    if member.healthy or (state, False, member.reason) == by_answer[:3]:
        return None
    hint = next_step(down, file, member.machine) if down else ""
    return Cause(member.state, member.reason, hint, is_down=True, is_shared=state == NO_DISK)


def cluster_facts(scope: PatroniScope, view: ClusterView | None) -> ClusterFacts:
    if view is None:
        return ClusterFacts(scope.name, has_leader=Unknown("no member describes the cluster"))
    return ClusterFacts(
        scope.name,
        has_leader=view.leader is not None,
        paused=view.paused,
        synchronous=bool(scope.first.settings.get("synchronous_mode")),
        strict=bool(scope.first.settings.get("synchronous_mode_strict")),
        has_standby=any(member.is_synchronous for member in view.members),
        follows=view.follows,
    )


def with_insides(facts: Facts, members: Iterable[MemberStatus], answers: Answers) -> Facts:
    """Add the servers' `answers`, and the queues at the members' poolers."""
    poolers = {member.machine: member.facts.pooler for member in members if member.facts}
    machines = []
    for machine in facts.machines:
        answer = answers.get(machine.name, NOT_ASKED)
        inside = Unknown(answer) if isinstance(answer, str) else answer
        machines.append(
            replace(machine, inside=inside, pooler=poolers.get(machine.name, NOT_ASKED))
        )
    clusters = (
        replace(cluster, uncopied_slots=_uncopied_slots(cluster.name, machines))
        for cluster in facts.clusters
    )
    return replace(facts, machines=tuple(machines), clusters=tuple(clusters))


def _uncopied_slots(cluster: str, machines: Iterable[MachineFacts]) -> tuple[str, ...]:
    """The subscribers' slots that the leader has, and none of the standbys that have answered."""
    slots: dict[bool, set[str]] = {}
    for machine in machines:
        if machine.cluster == cluster and not isinstance(inside := machine.inside, Unknown):
            logical = (slot["name"] for slot in inside["slots"] if slot["logical"])
            slots.setdefault(inside["standby"], set()).update(filter(is_subscribers, logical))
    return tuple(slots[False] - slots[True]) if slots.keys() == {False, True} else ()


def read_etcd_space(member: EtcdMember) -> Fact[tuple[float, float]]:
    """Etcd shows its metrics to those with a certificate."""
    try:
        server = Https(member.address, member.client_port, member.operator)
        return etcd_space(server.ask("GET", "/metrics").text)
    except PgsteadError as error:
        return Unknown(error.message)


def failed_watchdogs(scope: PatroniScope, view: ClusterView | None) -> dict[str, PatroniAnswer]:
    """The answers of those members of a leaderless cluster whose watchdog has failed.

    Members whose PostgreSQL is down are not asked, since they would take seconds to answer.
    """
    listed = view.members if view and view.leader is None else ()
    running = {
        member.name for member in listed if member.state == "running" and not member.tags.get(NEVER)
    }
    asked = {
        machine: Question(partial(status_of, member))
        for machine, member in scope.members.items()
        if member.name in running
    }
    answers = {machine: question.answer_or(None) for machine, question in asked.items()}
    return {
        machine: PatroniAnswer(own.state, own.role, watchdog_failed=True)
        for machine, own in answers.items()
        if own and own.watchdog_failed
    }


def writes_are_waiting(
    scope: PatroniScope, view: ClusterView | None, members: Iterable[MemberStatus]
) -> bool:
    """Whether the leader is in strict mode and has no standby to confirm its writes."""
    facts = cluster_facts(scope, view)
    if (
        view is None
        or view.leader is None
        or facts.follows
        or not (facts.synchronous and facts.strict)
    ):
        return False
    if any(member.serves for member in view.members if not member.is_leader):
        return False
    # Without a standby, Patroni lets any client confirm, such as a copy that is being made. It
    # also lists a standby as streaming only seconds after that has begun to confirm. The leader,
    # in turn, goes on listing one that has died.
    answering = {member.machine for member in members if member.state not in (SILENT, *AWAY)}
    gone = {member.name for machine, member in scope.members.items() if machine not in answering}
    machine = scope.machine_of(view.leader.name)
    leader = status_of(scope.members[machine]) if machine else None
    return leader is None or gone.issuperset(leader.confirmed_by)
