"""Asks all members of a stack in parallel. It needs no state, so the alerts use it too."""

from __future__ import annotations

import time
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from functools import partial
from types import MappingProxyType
from typing import Any

from pgstead.agent.certificates.presented import expiry_problems
from pgstead.agent.health.finding import Finding
from pgstead.agent.postgres.work import CRASH_RECOVERY
from pgstead.clients.patroni import ClusterView
from pgstead.clusters import certificates, condition, services
from pgstead.clusters.etcd.view import roles
from pgstead.clusters.groups import Groups
from pgstead.clusters.servers import StackView
from pgstead.deadline import Question
from pgstead.errors import ClientError, NotReady
from pgstead.machine import Machine
from pgstead.membership import AlertSender, EtcdMember, PatroniMember, Watcher
from pgstead.operations.results import MemberStatus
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
from pgstead.operations.status.problems import failed_watchdogs, stack_problems, unanswered_problems
from pgstead.operations.switchover import view_of

_CLUSTER_SHARE = 0.4
"""The share of the deadline for a cluster to describe itself. Its members are asked afterwards."""

_CAUSE_SHARE = 0.6
"""The share of the remaining time for a machine to say why it is down. Other questions follow."""

_WITHOUT_API = (Watcher, AlertSender)


@dataclass(frozen=True, slots=True)
class Seen:
    """The result of asking all members of a stack once.

    `patroni` is None if none of its members answers. `problems` are those of the members and, if
    they were asked for, of the machines' conditions. `backups` has a sentence for each repository.
    `overdue` are the problems of backups, and `expiring` those of certificates. `unanswered` has a
    problem for each part that could not be checked by the caller's deadline.
    """

    members: tuple[MemberStatus, ...]
    patroni: ClusterView | None
    problems: tuple[Finding, ...]
    backups: tuple[str, ...] = ()
    overdue: tuple[Finding, ...] = ()
    expiring: tuple[Finding, ...] = ()
    unanswered: tuple[Finding, ...] = ()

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
    return survey(view, groups, ask_patroni(view.machines), known, conditions=conditions)


def ask_patroni(machines: Iterable[Machine]) -> Question[ClusterView | None]:
    return Question(partial(_patroni_view, machines), share=_CLUSTER_SHARE)


def survey(
    view: StackView,
    groups: Groups,
    patroni: Question[ClusterView | None],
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
    unable_to_lead = Question(lambda: failed_watchdogs(view.machines, patroni.answer_or(None)))

    def read_member(machine: Machine) -> MemberStatus:
        before = known.get(machine.name)
        if before and isinstance(machine.membership, _WITHOUT_API):
            return before
        is_etcd = isinstance(machine.membership, EtcdMember)
        clusters = (
            Clusters(None, etcd.answer_or({})) if is_etcd else Clusters(patroni.answer_or(None), {})
        )
        began = time.monotonic()
        seen = Question(partial(member_status, machine, clusters, view)).answer_or(
            silent_member(machine)
        )
        waited = time.monotonic() - began
        if not seen.healthy or isinstance(machine.membership, _WITHOUT_API):
            seen = with_power(seen, view, asked_conditions.get(machine.name))
        if conditions or (before is not None and before.state == NO_DISK):
            seen = with_missing_disk(seen, machine, view)
        if seen.healthy or seen.state == NO_DISK or seen.reason == HOST_IS_LATE:
            return seen
        down = before.services_down if before else ()
        if causes:
            recovery = Question(partial(with_recovery, seen, machine, view), share=_CAUSE_SHARE)
            asking = partial(services.down_on, view.platform, machine)
            down = Question(asking, share=_CAUSE_SHARE).answer_or(())
            if (recovering := recovery.answer_or(None)) and not down:
                return recovering
        elif before and before.state == CRASH_RECOVERY:
            return replace(seen, state=before.state, reason=before.reason)
        return with_cause(seen, down, waited)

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
    members = tuple(
        replace(
            member,
            condition=machine_conditions.get(member.machine),
            certificate_expires=expiries.get(member.machine),
        )
        for member in answered
    )
    cluster = patroni.answer_or(None)
    problems = tuple(
        stack_problems(view, cluster, members, trouble.answer_or(""), unable_to_lead.answer_or(()))
    )
    backup_lines, overdue = backups.answer_or(((), ())) if backups else ((), ())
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
    return Seen(
        members, cluster, problems, backup_lines, overdue, expiring, unanswered_problems(parts)
    )


def _patroni_view(machines: Iterable[Machine]) -> ClusterView | None:
    members = [machine.membership for machine in machines]
    patroni = [member for member in members if isinstance(member, PatroniMember)]
    try:
        return view_of(patroni) if patroni else None
    except NotReady:
        return None


def _etcd_roles(groups: Groups) -> dict[str, str]:
    """Each etcd member's role, as far as its cluster answers."""
    by_machine: dict[str, str] = {}
    for cluster in groups.etcd.values():
        with suppress(ClientError):
            by_machine.update(roles(cluster))
    return by_machine


def _backups(view: StackView) -> tuple[tuple[str, ...], tuple[Finding, ...]]:
    """A sentence about each backup repository, and the backups' problems."""
    if view.stack.backup is None or not view.platform.has_servers:
        return (), ()
    from pgstead.clusters.backups import catalog  # noqa: PLC0415 - only for stacks that have some

    return catalog.condition(view)
