"""Give a cluster without a leader a new one, also where that may lose acknowledged commits."""

from __future__ import annotations

import time
from collections.abc import Callable, Collection, Iterator
from contextlib import suppress
from dataclasses import dataclass, replace
from math import inf
from pathlib import Path

from pgstead.agent.common.units import format_size
from pgstead.agent.common.wal import WalEnd, format_lsn
from pgstead.agent.daemon.keys import RECOVERY, TIMELINE_KEYS
from pgstead.agent.failover.cluster import FOLLOWS
from pgstead.agent.failover.proof import without_lone_stray
from pgstead.agent.failover.succession import furthest_candidate, predicted_proof
from pgstead.agent.patroni.discarded_wal import KEPT_DAYS
from pgstead.clusters import work
from pgstead.clusters.agents import etcd_of
from pgstead.clusters.backups.archive_end import Archives, read_archives
from pgstead.clusters.groups import PatroniScope, api
from pgstead.clusters.patroni import steps as patroni_steps
from pgstead.clusters.patroni.succession import (
    Succession,
    give_leader_key,
    is_held_for_recovery,
    read_succession,
)
from pgstead.engine.state.lock import refusal
from pgstead.errors import ClientError, NotReady, Refused, SpecError
from pgstead.membership import PatroniMember
from pgstead.operations.availability.cluster_choice import chosen_cluster, patroni_members
from pgstead.operations.backups.archive_replay import finish_restore, replay_archive
from pgstead.operations.monitoring.alerts import note_accepted_loss
from pgstead.operations.session import Session, open_session
from pgstead.operations.timeline.command_records import record_command
from pgstead.waiting import wait

DEADLINE = 300.0
"""Seconds for a promotion that makes no progress. It first replays all WAL that the member has."""

GUARD_SECONDS = 30.0
"""Seconds for the guard's own proof, before an accepted loss takes its place."""

REPORT_SECONDS = 60.0
"""Seconds without progress for the members to start and to report, once etcd is back."""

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
    """The member that would lead, and what may be lost, in sentences; nothing if that is proved.

    `archive` is None without backups. `replay` says how the member first gets what that has more.
    """

    candidate: str
    positions: tuple[MemberPosition, ...]
    at_risk: tuple[str, ...]
    archive: MemberPosition | None = None
    replay: str = ""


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
    replay: bool = True,
    say: Callable[[str], None] = lambda _: None,
    cluster: str | None = None,
) -> FailedOver | None:
    """Promote `to`, or the standby with most WAL; None if the user declined.

    Raises `Refused` while a primary runs, or if commits may be lost and that is not accepted.
    Beside most other commands it needs no lock, unless it has to restore a member.
    """
    with open_session(file, command="failover") as session:
        session.use_running()
        if session.journal.replaying.exists():
            _must_have_lock(session)
            with session.holds.during("failover"):
                finish_restore(session, say)
        groups = session.groups_with_reach
        scope = chosen_cluster(session, cluster, to)
        members = [member for member in patroni_members(session) if member.scope == scope.name]
        try:
            seen = read_succession(groups, scope)
        except ClientError as error:
            hint = (
                f"{_UNCHANGED}; no member can lead before most members of etcd run. If they are"
                f" lost for good, run `pgstead etcd recover {file}` first"
            )
            raise NotReady(f"the cluster cannot be read: {error.message}", hint=hint) from None
        of_members = plan_failover(seen, to)
        archives = _read_archives(session, scope, seen, of_members.candidate)
        plan = with_archives(of_members, seen, archives, replay=replay)
        show(plan)
        if plan.at_risk and not accept_loss:
            hint = f"{_UNCHANGED}; bring the missing members back, or add --accept-loss"
            raise Refused(f"promoting {plan.candidate} may lose acknowledged commits", hint=hint)
        archive = archives.furthest if plan.replay else None
        if archive and not archive.continues(seen.reports[plan.candidate].end):
            _must_have_lock(session)
        if not accept(plan):
            return None
        session.must_run_beside("failover")
        record_command(session, "failover", "with --accept-loss" if plan.at_risk else "")
        session.holds.hold_agents("failover")
        began = time.monotonic()
        candidate = next(member for member in members if member.name == plan.candidate)
        if archive:
            own = _hand_over(session, scope, of_members, RECOVERY).reports[plan.candidate].end
            machine = scope.machine_of(plan.candidate) or plan.candidate
            replay_archive(session, scope, machine, own, archive, say=say)
            of_members = plan_failover(read_succession(groups, scope), plan.candidate)
        _reserve_timelines(session, scope, seen, archives)

        def promote(*, without_proof: bool, seconds: float) -> bool:
            now = _hand_over(session, scope, of_members, plan.candidate, accept_loss=without_proof)
            if plan.at_risk:
                loss = "; ".join((f"{plan.candidate} is to lead", *plan.at_risk))
                note_accepted_loss(session, "failover", scope, loss)
            return _is_promoted(session, scope, candidate, now, seconds)

        # What is proved from here, the guard may be unable to prove from its machine.
        seconds = GUARD_SECONDS if accept_loss else DEADLINE
        is_promoted = not plan.at_risk and promote(without_proof=False, seconds=seconds)
        if not (is_promoted or (accept_loss and promote(without_proof=True, seconds=DEADLINE))):
            raise _not_promoted(file, plan.candidate)
        return FailedOver(plan, time.monotonic() - began)


def _must_have_lock(session: Session) -> None:
    if session.held is None:
        error = refusal(session.state)
        error.hint = f"this failover restores a member, which needs the lock: {error.hint}"
        raise error


def lead_again(session: Session, scope: PatroniScope, lost: Collection[str] = ()) -> bool:
    """After etcd has lost keys, promote the newest member if that provably loses nothing.

    Returns False if the cluster is left to `pgstead failover`. `lost` machines are not waited for.
    """
    groups = session.groups_with_reach
    is_held = is_held_for_recovery(groups, scope)
    patroni_steps.log_in_again(session.platform, scope, has_leader=not is_held)
    if not is_held:
        return True
    expected = [member.name for name, member in scope.members.items() if name not in lost]

    def have_reported() -> bool:
        seen = read_succession(groups, scope)
        is_settled = all(map(seen.is_ready, seen.reports))
        return all(map(seen.is_ready, expected)) or (is_settled and bool(lossless_candidate(seen)))

    with suppress(NotReady):
        wait(
            have_reported,
            deadline=REPORT_SECONDS,
            what=f"the members of {scope.name} to say where their WAL ends",
            interval=(0.5, 2.0),
            progress=work.of_scope(groups.patroni[scope.name]),
            despite=ClientError,
        )
    seen = read_succession(groups, scope)
    if not (name := lossless_candidate(seen)):
        return False
    _reserve_timelines(session, scope, seen, _read_archives(session, scope, seen, name))
    give_leader_key(etcd_of(groups, scope), scope, name, seen.view.term, accept_loss=False)
    candidate, cluster = scope.members[scope.machine_of(name) or name], seen.view.cluster
    if cluster.follows or cluster.paused or _is_promoted(session, scope, candidate, seen, DEADLINE):
        return True
    raise _not_promoted(session.file, name)


def lossless_candidate(seen: Succession) -> str:
    """The member to promote, if that loses no acknowledged commit; empty otherwise."""
    view, roster, reports = seen.view, seen.roster, seen.reports
    if view.cluster.follows:  # it has acknowledged none
        return furthest_candidate(view, reports)
    name = furthest_candidate(view, without_lone_stray(view, roster, reports))
    if not name or seen.primaries:
        return ""
    if view.cluster.is_strict:  # its guard copies the WAL of a member that never leads
        return name if predicted_proof(view, roster, reports).holds else ""
    return "" if any(_at_risk(seen, name)) else name


def _read_archives(session: Session, scope: PatroniScope, seen: Succession, name: str) -> Archives:
    is_recorded = seen.view.cluster.is_strict and seen.view.last_leader is not None
    last = seen.view.last_timeline if is_recorded else inf
    return read_archives(session, scope.machine_of(name) or name, last)


def _reserve_timelines(
    session: Session, scope: PatroniScope, seen: Succession, archives: Archives
) -> None:
    """Have the promotion take a timeline above all in the archive."""
    if archives.furthest:
        key, keys = TIMELINE_KEYS + archives.furthest.system, seen.view.keys
        if archives.highest_timeline > (int(keys[key].value) if key in keys else 1):
            etcd_of(session.groups, scope).put(scope.prefix + key, str(archives.highest_timeline))


def _hand_over(
    session: Session,
    scope: PatroniScope,
    plan: FailoverPlan,
    holder: str,
    *,
    accept_loss: bool = False,
) -> Succession:
    """Write the leader key, if the members still risk no more than the plan says."""
    now, etcd = read_succession(session.groups, scope), etcd_of(session.groups, scope)
    is_same = plan_failover(now, plan.candidate).at_risk in ((), plan.at_risk)
    if is_same and give_leader_key(etcd, scope, holder, now.view.term, accept_loss=accept_loss):
        return now
    raise NotReady("the cluster has changed meanwhile", hint="nobody was promoted; run it again")


def _is_promoted(
    session: Session, scope: PatroniScope, member: PatroniMember, seen: Succession, seconds: float
) -> bool:
    """Wait for the promotion, until the member has made no progress for so many seconds."""

    def leads() -> bool:
        with suppress(ClientError):
            return api(member).leads()
        return False

    before, report = None, seen.reports.get(member.name)
    while report not in (None, before):
        with suppress(NotReady):
            return wait(leads, deadline=seconds, what=f"{member.name} to be promoted")
        before, report = report, read_succession(session.groups, scope).reports.get(member.name)
    return leads()


def _not_promoted(file: Path, name: str) -> NotReady:
    return NotReady(
        f"{name} has the leader key, but is not promoted yet",
        hint=f"`pgstead logs {file} {name} patroni` says what it waits for; after `pgstead failover"
        " --accept-loss`, it waits for no other member",
    )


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


def with_archives(
    plan: FailoverPlan, seen: Succession, archives: Archives, *, replay: bool
) -> FailoverPlan:
    """Add the archive to the members' plan. If that risks nothing, no replay is needed."""
    archive, name = archives.furthest, plan.candidate
    own, how = seen.reports[name].end, ""
    risks = [f"the archive may have more, but cannot be read: {why}" for why in archives.unreadable]
    position = MemberPosition("archive", None, None, "does not answer") if risks else None
    if archive and archive.end.position:
        end = archive.end
        position = MemberPosition("archive", end.timeline, format_lsn(end.position), "")
    if not plan.at_risk:
        return replace(plan, archive=position)
    if archive and archive.end > own:
        more = f"the archive has {_more(archive.end, own)} than {name}"
        if not replay:
            risks.append(f"{more}, which is not replayed")
        elif archive.continues(own):
            how = f"{more}, which {name} replays first"
        elif archive.usable_backups():
            how = f"{more}, so {name} is first restored to its end, and its present data is kept"
        else:
            risks.append(f"{more}, but neither {name} nor a backup leads to its end")
    return replace(plan, at_risk=(*plan.at_risk, *risks), archive=position, replay=how)


def _more(theirs: WalEnd, own: WalEnd) -> str:
    if theirs.timeline != own.timeline:
        return "a newer timeline"
    return f"{format_size(max(theirs.position - own.position, 0))} more WAL"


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
    # Without strict replication, any one member may have a commit alone.
    have_replayed = {name for name, report in seen.reports.items() if report.replayed}
    are_all_behind = have_replayed >= seen.roster.addresses.keys() and not proof.ahead
    if proof.holds and (cluster.is_strict or (are_all_behind and cluster.position <= own.position)):
        return
    for name in proof.ahead:
        more = _more(seen.reports[name].end, own)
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
