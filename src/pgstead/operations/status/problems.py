"""The problems that follow from the members' states and from the servers' checks."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any

from pgstead.agent.alerts.succession import leaderless_problem
from pgstead.agent.health.checks import (
    CheckedServer,
    checks_failed,
    pooler_findings,
    server_findings,
)
from pgstead.agent.health.finding import DOWN, STACK_STOPPED, UNCHECKED, Finding, as_finding
from pgstead.agent.health.problems import IS_PAUSED, NO_STANDBY
from pgstead.agent.services.states import next_step
from pgstead.clients.patroni import ClusterView
from pgstead.clusters.condition import Condition
from pgstead.clusters.groups import group, status_of
from pgstead.clusters.postgres.checks import Answers
from pgstead.clusters.servers import StackView
from pgstead.deadline import Question
from pgstead.machine import Machine
from pgstead.membership import PatroniMember
from pgstead.operations.disks import disk_problems
from pgstead.operations.results import MemberStatus
from pgstead.operations.status.members import AWAY, NO_DISK, NO_SPACE, NO_WRITES, SILENT, STOPPED
from pgstead.operations.switchover import NEVER

NO_QUORUM = "etcd has no quorum, so there is no failover"
WHOLE = "the stack"
"""The subject of the problem that all machines are stopped."""


def stack_problems(
    view: StackView,
    patroni: ClusterView | None,
    members: tuple[MemberStatus, ...],
    trouble: str,
    without_watchdog: Sequence[str],
) -> Iterable[Finding]:
    if all(member.state == STOPPED for member in members):
        hint = f"start it with `pgstead start {view.file}`"
        yield Finding("the stack is stopped", STACK_STOPPED, hint, key=WHOLE)
        return
    if trouble:
        yield Finding(trouble, "platform", f"`pgstead up {view.file}` repairs this")
    missing = {member.machine: member.reason for member in members if member.state == NO_DISK}
    yield from disk_problems(missing).values()
    stranded = _without_quorum(view.machines, members)
    for member in members:
        if not member.healthy and member.state != NO_DISK:
            why = member.reason or (NO_QUORUM if member.machine in stranded else "")
            text, down = f"{member.state} ({why})" if why else member.state, member.services_down
            hint = next_step(down, view.file, member.machine) if down else ""
            yield Finding(text, DOWN, hint, key="").on(member.machine)
    yield from alike(members, lambda member, seen: seen.troubles(healthy=member.healthy))
    if patroni is None:
        return
    if patroni.leader is None or any(member.state == NO_WRITES for member in members):
        yield leaderless_problem(without_watchdog)
    if patroni.paused:
        yield IS_PAUSED
    synchronous = _has_setting(view.machines, "synchronous_mode") and not patroni.follows
    if synchronous and not any(member.is_synchronous for member in patroni.members):
        yield NO_STANDBY


def failed_watchdogs(machines: Iterable[Machine], cluster: ClusterView | None) -> Sequence[str]:
    """The members of a leaderless cluster whose watchdog has failed.

    Members whose PostgreSQL is down are not asked, since they would take seconds to answer.
    """
    listed = cluster.members if cluster and cluster.leader is None else ()
    running = {
        member.name for member in listed if member.state == "running" and not member.tags.get(NEVER)
    }
    asked = {
        machine.name: Question(partial(status_of, machine.membership))
        for machine in machines
        if isinstance(machine.membership, PatroniMember) and machine.membership.name in running
    }
    answers = {name: question.answer_or(None) for name, question in asked.items()}
    return [name for name, own in answers.items() if own and own.watchdog_failed]


def _without_quorum(machines: Iterable[Machine], seen: Iterable[MemberStatus]) -> set[str]:
    """The etcd members that run, in clusters of which no member is healthy."""
    states = {member.machine: member.state for member in seen}
    clusters = (
        {name: states.get(name) for name in cluster.members}
        for cluster in group(machines).etcd.values()
    )
    return {
        name
        for cluster in clusters
        if {"healthy", NO_SPACE}.isdisjoint(cluster.values())
        for name, state in cluster.items()
        if state not in AWAY
    }


def alike(
    members: Iterable[MemberStatus],
    troubles: Callable[[MemberStatus, Condition], Iterable[Finding]],
) -> Iterable[Finding]:
    """The findings about disks, memory and servers; only once for machines that share a disk."""
    affected: dict[Finding, list[str]] = {}
    for member in members:
        if member.condition and member.state not in (STOPPED, NO_DISK):
            for trouble in troubles(member, member.condition):
                affected.setdefault(as_finding(trouble), []).append(member.machine)
    return (trouble.on(*machines) for trouble, machines in affected.items())


def checked(members: Iterable[MemberStatus], answers: Answers, file: Path) -> list[Finding]:
    """The problems and notices of the servers that gave these `answers`, and of the poolers."""
    findings: list[Finding] = []
    for member in members:
        name, facts = member.machine, answers.get(member.machine)
        if isinstance(facts, str):
            findings.append(checks_failed(name, facts, file))
        elif facts is not None:
            disks = member.condition.disks if member.condition else ()
            free = min((disk.free for disk in disks), default=None)
            findings += server_findings(CheckedServer(name, facts, file, free))
        if pools := member.pools:
            findings += pooler_findings(name, pools.each, pools.most, file, pools.waits)
    return findings


def unanswered_problems(parts: Mapping[str, Question[Any] | None]) -> tuple[Finding, ...]:
    """A problem for each of these questions that was asked, and is not answered in time."""
    return tuple(
        unchecked_problem(what) for what, part in parts.items() if part and not part.is_answered()
    )


def unchecked_problem(what: str) -> Finding:
    return Finding(f"{what} could not be checked: no answer in time", UNCHECKED)


def writes_are_waiting(
    machines: Collection[Machine], patroni: ClusterView | None, seen: Iterable[MemberStatus]
) -> bool:
    """Whether the leader is in strict mode and has no standby to confirm its writes."""
    if patroni is None or patroni.leader is None or patroni.follows:
        return False
    strict = _has_setting(machines, "synchronous_mode") and _has_setting(
        machines, "synchronous_mode_strict"
    )
    if not strict or any(member.serves for member in patroni.members if not member.is_leader):
        return False
    # Without a standby, Patroni lets any client confirm, such as a copy that is being made. It
    # also lists a standby as streaming only seconds after that has begun to confirm. The leader,
    # in turn, goes on listing one that has died.
    answering = {member.machine for member in seen if member.state not in (SILENT, *AWAY)}
    members = {
        machine.name: machine.membership
        for machine in machines
        if isinstance(machine.membership, PatroniMember)
    }
    gone = {member.name for machine, member in members.items() if machine not in answering}
    leads = next(
        (member for member in members.values() if member.name == patroni.leader.name), None
    )
    leader = status_of(leads) if leads else None
    return leader is None or gone.issuperset(leader.confirmed_by)


def _has_setting(machines: Iterable[Machine], setting: str) -> bool:
    """Whether a Patroni cluster among these machines has this setting."""
    return any(
        machine.membership.settings.get(setting)
        for machine in machines
        if isinstance(machine.membership, PatroniMember)
    )
