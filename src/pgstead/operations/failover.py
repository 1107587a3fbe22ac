"""Give a cluster without a leader a new one, also where that may lose acknowledged commits."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from pgstead.agent.common.units import format_size
from pgstead.agent.common.wal import format_lsn
from pgstead.agent.failover.cluster import FOLLOWS
from pgstead.agent.failover.proof import without_lone_stray
from pgstead.agent.failover.succession import furthest_candidate
from pgstead.agent.patroni.discarded_wal import KEPT_DAYS
from pgstead.clusters.agents import etcd_of
from pgstead.clusters.groups import api
from pgstead.clusters.patroni.succession import Succession, give_leader_key, read_succession
from pgstead.errors import ClientError, NotReady, Refused, SpecError
from pgstead.operations.alerts import note_accepted_loss
from pgstead.operations.session import open_session
from pgstead.operations.switchover import patroni_members
from pgstead.waiting import wait

DEADLINE = 300.0
"""Seconds for a promotion that makes no progress. It first replays all WAL that the member has."""

GUARD_SECONDS = 30.0
"""Seconds for the guard's own proof, before an accepted loss takes its place."""

_UNCHANGED = "nothing was changed"


@dataclass(frozen=True, slots=True)
class MemberPosition:
    """Where a member's WAL ends; `timeline` and `lsn` are None if it does not answer."""

    member: str
    timeline: int | None
    lsn: str | None
    note: str


@dataclass(frozen=True, slots=True)
class FailoverPlan:
    """The member that would lead, and what may be lost, in sentences; nothing if that is proved."""

    candidate: str
    positions: tuple[MemberPosition, ...]
    at_risk: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class FailedOver:
    plan: FailoverPlan
    seconds: float


def failover(
    file: Path,
    to: str | None,
    *,
    accept_loss: bool,
    show: Callable[[FailoverPlan], None],
    accept: Callable[[FailoverPlan], bool],
) -> FailedOver | None:
    """Promote `to`, or the standby with most WAL; None if the user declined.

    Raises `Refused` while a primary runs, or if commits may be lost and that is not accepted.
    """
    with open_session(file, command="failover") as session:
        session.use_running()
        groups = session.groups
        members = patroni_members(session)
        named = next((member for member in members if member.name == to), members[0])
        scope = groups.patroni[named.scope]
        try:
            seen = read_succession(groups, scope)
        except ClientError as error:
            hint = (
                f"{_UNCHANGED}; no member can lead before most members of etcd run. If they are"
                f" lost for good, run `pgstead etcd recover {file}` first"
            )
            raise NotReady(f"the cluster cannot be read: {error.message}", hint=hint) from None
        plan = plan_failover(seen, to)
        show(plan)
        if plan.at_risk and not accept_loss:
            hint = f"{_UNCHANGED}; bring the missing members back, or add --accept-loss"
            raise Refused(f"promoting {plan.candidate} may lose acknowledged commits", hint=hint)
        if not accept(plan):
            return None
        session.holds.hold_agents("failover")
        began = time.monotonic()
        candidate = next(member for member in members if member.name == plan.candidate)

        def leads() -> bool:
            with suppress(ClientError):
                return api(candidate).leads()
            return False

        def promote(*, without_proof: bool, seconds: float) -> bool:
            now = read_succession(groups, scope)
            is_same = plan_failover(now, plan.candidate).at_risk in ((), plan.at_risk)
            if not is_same or not give_leader_key(
                etcd_of(groups, scope),
                scope,
                plan.candidate,
                now.view.term,
                accept_loss=without_proof,
            ):
                hint = f"{_UNCHANGED}; run it again"
                raise NotReady("the cluster has changed meanwhile", hint=hint)
            if plan.at_risk:
                loss = "; ".join((f"{plan.candidate} is to lead", *plan.at_risk))
                note_accepted_loss(session, "failover", scope, loss)
            before, report = None, now.reports.get(plan.candidate)
            while report not in (None, before):
                with suppress(NotReady):
                    return wait(leads, deadline=seconds, what=f"{plan.candidate} to be promoted")
                before, report = report, read_succession(groups, scope).reports.get(plan.candidate)
            return leads()

        # What is proved from here, the guard may be unable to prove from its machine.
        seconds = GUARD_SECONDS if accept_loss else DEADLINE
        is_promoted = not plan.at_risk and promote(without_proof=False, seconds=seconds)
        if not (is_promoted or (accept_loss and promote(without_proof=True, seconds=DEADLINE))):
            raise NotReady(
                f"{plan.candidate} has the leader key, but is not promoted yet",
                hint=f"`pgstead logs {file} {plan.candidate} patroni` says what it waits for; with"
                " --accept-loss, it waits for no other member",
            )
        return FailedOver(plan, time.monotonic() - began)


def plan_failover(seen: Succession, to: str | None) -> FailoverPlan:
    """Raises `SpecError` for a member that cannot lead, and `Refused` if no failover is due."""
    view, names = seen.view, sorted(seen.roster.addresses)
    if to and to not in names:
        raise SpecError(f"there is no member {to}", hint=f"the members are {', '.join(names)}")
    if view.cluster.follows:
        raise Refused(FOLLOWS, hint=f"{_UNCHANGED}; `pgstead promote` makes this site lead")
    if view.cluster.paused:
        raise Refused("Patroni is paused", hint=f"{_UNCHANGED}; `patronictl resume` ends that")
    if seen.primaries:
        hint = f"{_UNCHANGED}; `pgstead switchover` replaces a leader that runs"
        raise Refused(f"{', '.join(seen.primaries)} runs as a primary", hint=hint)
    candidate = to or furthest_candidate(view, without_lone_stray(view, seen.roster, seen.reports))
    if not candidate:
        raise NotReady("no member that may lead answers", hint="see `pgstead status`")
    if candidate in seen.roster.never_lead:
        raise SpecError(f"{candidate} never leads: the stack file says never_leads")
    if candidate not in seen.reports or not view.may_lead(candidate):
        why = view.unfit.get(candidate, "its PostgreSQL or its Patroni does not answer")
        raise NotReady(f"{candidate} cannot take over: {why}", hint="see `pgstead status`")
    positions = tuple(_position(seen, name) for name in names)
    return FailoverPlan(candidate, positions, tuple(_at_risk(seen, candidate)))


def _position(seen: Succession, name: str) -> MemberPosition:
    report, sync = seen.reports.get(name), seen.view.cluster.sync
    notes = (
        (sync and sync.leader == name, "the last leader"),
        (report is None, "does not answer"),
        (report and not report.replayed, "may have more WAL than it reports"),
        (report and report.catching_up, "a new copy that has not caught up"),
        (name in seen.roster.never_lead, "never leads"),
    )
    note = "; ".join(remark for holds, remark in notes if holds)
    if report is None:
        return MemberPosition(name, None, None, note)
    return MemberPosition(name, report.end.timeline, format_lsn(report.end.position), note)


def _at_risk(seen: Succession, candidate: str) -> Iterator[str]:
    proof, own, cluster = seen.proof(candidate), seen.reports[candidate].end, seen.view.cluster
    if proof.holds and cluster.is_strict:
        return
    for name in proof.ahead:
        theirs = seen.reports[name].end
        more = f"{format_size(max(theirs.position - own.position, 0))} more WAL"
        more = more if theirs.timeline == own.timeline else "a newer timeline"
        yield f"{name} has {more} than {candidate}, and will be rewound"
    if not cluster.is_strict:
        yield "replication is not strictly synchronous, so the last leader may have more commits"
    elif proof.awaited:
        yield (
            f"{' or '.join(proof.awaited)} may have acknowledged commits that {candidate} lacks; a"
            f" member that returns is rewound, and keeps what it discards for {KEPT_DAYS} days"
        )
    if cluster.position > own.position:
        behind = format_size(cluster.position - own.position)
        yield f"{candidate} is {behind} of WAL behind the last position that a leader reported"
    elif cluster.is_strict and not proof.ahead and not proof.awaited:
        yield f"it cannot be proved that {candidate} has every acknowledged commit"
