"""Asks all members of a stack in parallel. It needs no state, so the alerts use it too."""

from __future__ import annotations

import time
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from functools import partial
from types import MappingProxyType
from typing import Any

from pgstead.agent.certificates.presented import expiry_problems
from pgstead.agent.health.facts import (
    NO_ANSWER,
    BackupFacts,
    EtcdFacts,
    Facts,
    MachineFacts,
    PatroniAnswer,
    Reported,
    has_failed,
)
from pgstead.agent.health.finding import BACKUPS, PROBLEM, UNCHECKED, Finding
from pgstead.agent.health.rules import findings
from pgstead.agent.postgres.work import CRASH_RECOVERY
from pgstead.clients.patroni import ClusterView
from pgstead.clusters import certificates, condition, services
from pgstead.clusters.condition import Condition
from pgstead.clusters.etcd.view import roles
from pgstead.clusters.groups import Groups, PatroniScope, group
from pgstead.clusters.servers import StackView
from pgstead.deadline import Question
from pgstead.errors import ClientError, NotReady
from pgstead.machine import Machine
from pgstead.membership import AlertSender, EtcdMember, LoadBalancer, Watcher
from pgstead.operations.availability.switchover import view_of
from pgstead.operations.common.results import MemberStatus
from pgstead.operations.status.facts import (
    cluster_facts,
    failed_watchdogs,
    machine_facts,
    read_etcd_space,
)
from pgstead.operations.status.members import (
    HOST_IS_LATE,
    NO_DISK,
    Clusters,
    member_status,
    silent_member,
    with_cause,
    with_missing_disk,
    with_power,
    with_recovery,
)
from pgstead.spec.backup import limits_by_repository

_CLUSTER_SHARE = 0.4
"""The share of the deadline for a cluster to describe itself. Its members are asked afterwards."""

_CAUSE_SHARE = 0.6
"""The share of the remaining time for a machine to say why it is down. Other questions follow."""

_WITHOUT_API = (Watcher, AlertSender)

Views = Mapping[str, Question[ClusterView | None]]


@dataclass(frozen=True, slots=True)
class Seen:
    """The result of asking all members of a stack once.

    `views` are by Patroni cluster, each None if none of its members answers; `patroni` is the
    first. `problems` follow from the `facts`: those of the members and, if they were asked for, of
    the machines' conditions. `backups` has a sentence for each repository. `overdue` are the
    problems of backups, and `expiring` those of certificates. `unanswered` has a problem for each
    part that could not be checked by the caller's deadline.
    """

    members: tuple[MemberStatus, ...]
    patroni: ClusterView | None
    problems: tuple[Finding, ...]
    backups: tuple[str, ...] = ()
    overdue: tuple[Finding, ...] = ()
    expiring: tuple[Finding, ...] = ()
    unanswered: tuple[Finding, ...] = ()
    views: Mapping[str, ClusterView | None] = field(default_factory=dict)
    facts: Facts = field(default_factory=Facts)

    def has(self, check: str) -> bool:
        """Whether that check has found one of its `problems`."""
        return any(problem.check == check for problem in self.problems)


def look(
    view: StackView,
    groups: Groups,
    *,
    conditions: bool = True,
    known: Mapping[str, MemberStatus] = MappingProxyType({}),
) -> Seen:
    """Ask all members of a stack, whose machines form these `groups`.

    From those that are `known` it takes what is slow to find out: conditions and certificates, if
    it does not look at them, and whether a machine without an API is on.
    """
    return survey(view, groups, ask_patroni(groups), known, conditions=conditions)


def ask_patroni(groups: Groups) -> Views:
    return {
        name: Question(partial(_patroni_view, scope), share=_CLUSTER_SHARE)
        for name, scope in groups.patroni.items()
    }


def judged(seen: Seen, view: StackView) -> Seen:
    """With the problems that follow from its members, as they are now, and its other facts."""
    machines = zip(view.machines, seen.members, strict=True)
    facts = replace(
        seen.facts, machines=tuple(machine_facts(*machine, view.file) for machine in machines)
    )
    judgement = findings(facts, limits_by_repository(view.stack.backup))
    problems = [finding for finding in judgement if finding.severity is PROBLEM]
    return replace(
        seen,
        facts=facts,
        problems=tuple(problem for problem in problems if problem.check != BACKUPS),
        overdue=tuple(problem for problem in problems if problem.check == BACKUPS),
    )


def unanswered_problems(parts: Mapping[str, Question[Any] | None]) -> tuple[Finding, ...]:
    """A problem for each of these questions that was asked, and is not answered in time."""
    return tuple(
        unchecked_problem(what) for what, part in parts.items() if part and not part.is_answered()
    )


def unchecked_problem(what: str) -> Finding:
    return Finding(f"{what} could not be checked: no answer in time", UNCHECKED)


def survey(
    view: StackView,
    groups: Groups,
    patroni: Views,
    known: Mapping[str, MemberStatus],
    *,
    conditions: bool,
    causes: bool = True,
) -> Seen:
    """Without `causes`, a machine is not asked which of its services are down: `known` says it."""
    real = conditions and view.platform.has_servers
    backups = Question(partial(_backups, view)) if conditions else None
    asked_conditions = condition.ask(view.platform, view.machines if conditions else ())
    presenting = Question(partial(certificates.look, view.machines if real else ()))
    etcd = Question(partial(_etcd_roles, groups), share=_CLUSTER_SHARE)
    trouble = Question(view.platform.trouble)
    watchdogs = Question(partial(_failed_watchdogs, groups, patroni))
    spaces = {
        machine.name: Question(partial(read_etcd_space, machine.membership), share=_CAUSE_SHARE)
        for machine in view.machines
        if real and isinstance(machine.membership, EtcdMember)
    }

    def read_member(machine: Machine) -> MemberStatus:
        before = known.get(machine.name)
        if before and isinstance(machine.membership, _WITHOUT_API):
            return before
        if isinstance(machine.membership, EtcdMember):
            clusters = Clusters(None, etcd.answer_or({}))
        else:
            clusters = Clusters(_view_for(machine, groups, patroni), {})
        inside = asked_conditions.get(machine.name)
        seen, waited = _ask_member(machine, clusters, view, inside)
        if conditions or (before is not None and before.state == NO_DISK):
            seen = with_missing_disk(seen, machine, view)
        if seen.healthy or seen.state == NO_DISK or seen.reason == HOST_IS_LATE:
            return seen
        return (
            _with_asked_cause(seen, machine, view, waited)
            if causes
            else _with_known_cause(seen, before, waited)
        )

    asked = [(machine, Question(partial(read_member, machine))) for machine in view.machines]
    answered = [question.answer_or(silent_member(machine)) for machine, question in asked]
    machine_conditions = {name: member.condition for name, member in known.items()}
    reached = asked_conditions.keys() - {
        member.machine for member in answered if member.reason == HOST_IS_LATE
    }
    machine_conditions |= {
        name: now for name in reached if (now := asked_conditions[name].answer_or(None))
    }
    presented = presenting.answer_or({})
    expiries = {name: member.certificate_expires for name, member in known.items()}
    expiries |= {name: datetime.fromtimestamp(valid.ends, UTC) for name, valid in presented.items()}
    unable_to_lead = watchdogs.answer_or({})

    def with_late_answers(member: MemberStatus) -> MachineFacts | None:
        facts, name = member.facts, member.machine
        if facts and name in unable_to_lead:
            return replace(facts, answer=unable_to_lead[name])
        if facts and name in spaces and not has_failed(facts.answer):
            return replace(facts, space=spaces[name].answer_or(NO_ANSWER))
        return facts

    members = tuple(
        replace(
            member,
            facts=with_late_answers(member),
            condition=machine_conditions.get(member.machine),
            certificate_expires=expiries.get(member.machine),
        )
        for member in answered
    )
    views = {name: question.answer_or(None) for name, question in patroni.items()}
    backup_lines, of_backups, snapshots = (
        backups.answer_or(((), (), ())) if backups else ((), (), ())
    )
    others = list(snapshots)
    if words := trouble.answer_or(""):
        others.append(Finding(words, "platform", f"`pgstead up {view.file}` repairs this"))
    facts = Facts(
        clusters=tuple(cluster_facts(groups.patroni[name], views[name]) for name in views),
        etcd=tuple(map(EtcdFacts, group(view.machines).etcd)),
        backups=of_backups,
        reported=tuple(map(Reported, others)),
        file=str(view.file),
    )
    expiring = tuple(expiry_problems(presented, view.file))
    parts: dict[str, Question[Any] | None] = {
        "the platform": trouble,
        "the backups": backups,
        "the certificates": presenting,
        **{
            f"the disks and log of {member.machine}": asked_conditions.get(member.machine)
            for member in members
            if member.healthy
        },
    }
    first = next(iter(views.values()), None)
    seen = Seen(
        members, first, (), backup_lines, (), expiring, unanswered_problems(parts), views, facts
    )
    return judged(seen, view)


def _ask_member(
    machine: Machine, clusters: Clusters, view: StackView, inside: Question[Condition | None] | None
) -> tuple[MemberStatus, float]:
    """Its row, and the seconds that its server took."""
    began = time.monotonic()
    seen = Question(partial(member_status, machine, clusters, view)).answer_or(
        silent_member(machine)
    )
    waited = time.monotonic() - began
    if not seen.healthy or isinstance(machine.membership, _WITHOUT_API):
        seen = with_power(seen, view, inside)
    return seen, waited


def _with_asked_cause(
    seen: MemberStatus, machine: Machine, view: StackView, waited: float
) -> MemberStatus:
    recovery = Question(partial(with_recovery, seen, machine, view), share=_CAUSE_SHARE)
    asking = partial(services.down_on, view.platform, machine)
    down = Question(asking, share=_CAUSE_SHARE).answer_or(())
    if (recovering := recovery.answer_or(None)) and not down:
        return recovering
    return with_cause(seen, down, waited)


def _with_known_cause(
    seen: MemberStatus, before: MemberStatus | None, waited: float
) -> MemberStatus:
    if before and before.state == CRASH_RECOVERY:
        return replace(seen, state=before.state, reason=before.reason)
    return with_cause(seen, before.services_down if before else (), waited)


def _patroni_view(scope: PatroniScope) -> ClusterView | None:
    try:
        return view_of(list(scope.members.values()))
    except NotReady:
        return None


def _view_for(machine: Machine, groups: Groups, views: Views) -> ClusterView | None:
    """That of a member's own cluster, or of the first one behind a load balancer."""
    names = machine.membership.members if isinstance(machine.membership, LoadBalancer) else ()
    for name, scope in groups.patroni.items():
        if machine.name in scope.members or any(map(scope.machine_of, names)):
            return views[name].answer_or(None)
    return None


def _failed_watchdogs(groups: Groups, views: Views) -> dict[str, PatroniAnswer]:
    answers: dict[str, PatroniAnswer] = {}
    for name, scope in groups.patroni.items():
        answers |= failed_watchdogs(scope, views[name].answer_or(None))
    return answers


def _etcd_roles(groups: Groups) -> dict[str, str]:
    """Each etcd member's role, as far as its cluster answers."""
    by_machine: dict[str, str] = {}
    for cluster in groups.etcd.values():
        with suppress(ClientError):
            by_machine.update(roles(cluster))
    return by_machine


def _backups(
    view: StackView,
) -> tuple[tuple[str, ...], tuple[BackupFacts, ...], tuple[Finding, ...]]:
    if view.stack.backup is None or not view.platform.has_servers:
        return (), (), ()
    from pgstead.clusters.backups import catalog  # noqa: PLC0415 - only for stacks that have some

    return catalog.read_condition(view)
