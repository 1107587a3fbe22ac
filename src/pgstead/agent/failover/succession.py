"""Who leads next, when Patroni's election chooses the wrong member or none. Pure.

Safety rests on `guard_step` alone, which runs before every promotion. So it is always safe to put
a member's name into the leader key: its Patroni then tries to promote it, and the guard checks.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import dataclass, replace

from pgstead.agent.common.wal import WalEnd
from pgstead.agent.daemon.keys import LAST_LEADER_KEY, RECOVERY
from pgstead.agent.failover.cluster import Mode, stored_json
from pgstead.agent.failover.observation import EtcdView, LastLeader
from pgstead.agent.failover.proof import Proof, Roster, WalReport, prove, without_lone_stray


@dataclass(frozen=True)
class Promote:
    """Let Patroni promote this server. `proved` is false where a person has accepted a loss."""

    proved: bool = True


@dataclass(frozen=True)
class HandOver:
    """Give the leader key to a member that is a better candidate."""

    member: str


@dataclass(frozen=True)
class FetchWal:
    """Copy the missing WAL from a member that has it, but cannot lead."""

    member: str


@dataclass(frozen=True)
class AwaitProof:
    """Keep the leader key, and wait for these members."""

    members: tuple[str, ...]


def guard_step(
    me: str, view: EtcdView, roster: Roster, reports: Mapping[str, WalReport], *, patient: bool
) -> Promote | HandOver | FetchWal | AwaitProof:
    """The next step of the member that has the leader key, and is not promoted yet.

    While it is `patient`, it keeps the key: reports that complete the proof may be on their way.
    """
    if view.loss_accepted_for == me:
        return Promote(proved=False)
    trusted = without_lone_stray(view, roster, reports)
    best = furthest_candidate(view, trusted)
    reports = {**trusted, me: reports[me]}
    proof, own = prove(me, view, roster, reports), reports[me]
    is_better = own.replayed and best in proof.ahead
    # With as much WAL as the other, a last choice has the key because a person has named it.
    gives_way = me in view.last_choices and best and reports[best].end < own.end
    loses_slots = best and reports[best].slots > own.slots and not view.held
    is_unsuited = me in view.unfit or me not in trusted or gives_way or loses_slots
    if (best and is_unsuited) or (is_better and reports[best].end.timeline > own.end.timeline):
        return HandOver(best)
    sources = [name for name in proof.ahead if reports[name].end.timeline == own.end.timeline]
    # The last leader has everything, unless its disk has lost writes. A standby would show that.
    has_led = view.cluster.sync is not None and view.cluster.sync.leader == me
    is_doubted = has_led and (sources or (patient and roster.addresses.keys() - reports.keys()))
    if proof.holds and not is_doubted:
        return Promote()
    if is_better and not patient:
        return HandOver(best)
    # A member whose Patroni has not reported it yet may become the better candidate.
    sources = [name for name in sources if name in view.members and view.members[name].running]
    if sources and own.replayed and not patient:
        return FetchWal(sources[0])
    return AwaitProof(proof.ahead + proof.awaited)


def furthest_candidate(view: EtcdView, reports: Mapping[str, WalReport]) -> str:
    """Of the standbys that may lead, the one with most WAL; empty if there is none.

    One that would lose a subscriber's slot is a last choice.
    """
    ends = {name: report.end for name, report in reports.items() if not report.primary}
    most = max((reports[name].slots for name in filter(view.may_lead, ends)), default=0)
    losing = (name for name in ends if reports[name].slots < most)
    backlogs = {name: report.backlog for name, report in reports.items()}
    return replace(view, last_choices=view.last_choices.union(losing)).best_of(ends, backlogs)


def predicted_proof(view: EtcdView, roster: Roster, reports: Mapping[str, WalReport]) -> Proof:
    """Whether the standbys that answer have every acknowledged commit between them."""
    reports = without_lone_stray(view, roster, reports)
    standbys = [name for name, report in reports.items() if not report.primary]
    if not standbys:
        return Proof(holds=False, awaited=tuple(sorted(roster.addresses.keys() - reports.keys())))
    furthest = max(standbys, key=lambda name: (reports[name].end, name))
    return prove(furthest, view, roster, reports, fenced=False)


def lacks_leader(view: EtcdView) -> bool:
    """Whether a strict cluster needs a promotion. The holder of the leader key may wait for it."""
    if view.is_recovering:
        return True
    holder = view.members.get(view.leader)
    return view.cluster.is_strict and not view.cluster.paused and not (holder and holder.primary)


def awaited_members(
    view: EtcdView, roster: Roster, reports: Mapping[str, WalReport]
) -> tuple[str, ...]:
    """The members without which no standby is promoted.

    A guard that waits knows best: it may not reach a member that answers here. Otherwise, a holder
    of the leader key that does not answer may lead, or will lose the key.
    """
    if view.is_recovering:
        return (RECOVERY,)
    if not lacks_leader(view) or any(report.primary for report in reports.values()):
        return ()
    if view.guard_awaits or not reports or (view.leader and view.leader not in reports):
        return view.guard_awaits
    proof = predicted_proof(view, roster, reports)
    return () if proof.holds else proof.awaited


def is_holder_stuck(view: EtcdView) -> bool:
    """Whether a sick member has the leader key while its server starts, stops or is promoted.

    That may never end, and its Patroni keeps the key meanwhile.
    """
    holder = view.members.get(view.leader)
    return view.leader in view.unfit and not (holder and holder.running and holder.primary)


def nominee(view: EtcdView, roster: Roster, reports: Mapping[str, WalReport]) -> str:
    """The member that gets the leader key if it is free or its holder is stuck; empty for none.

    A standby that is alone could not acknowledge a commit, so nothing is gained by promoting it.
    """
    cluster = view.cluster
    is_taken = view.leader and not is_holder_stuck(view)
    is_agents_turn = cluster.is_strict and not (is_taken or view.held or cluster.paused)
    reports = {name: report for name, report in reports.items() if name != view.leader}
    has_primary = any(report.primary for report in reports.values())
    if not is_agents_turn or has_primary or len(reports) < 2:  # noqa: PLR2004
        return ""
    best = furthest_candidate(view, without_lone_stray(view, roster, reports))
    return best if predicted_proof(view, roster, reports).holds else ""


def promotion_record(
    me: str,
    view: EtcdView,
    reports: Mapping[str, WalReport],
    step: Promote,
    now: str = "",
    *,
    least: int = 0,
) -> tuple[int, dict[str, str], dict[str, int]]:
    """The new timeline; what to write to etcd before the promotion; the keys that it relies on.

    The timeline is one that no earlier promotion has taken, also none that nobody followed. With it
    in Patroni's history, a former leader that still runs steps down. It would otherwise take a free
    leader key without any check. The line is complete, with the time `now`, so that Patroni does
    not rewrite the history from its own files, which lack the timelines that were skipped.
    """
    last, history = view.last_leader, stored_json(view.keys, "history")
    timeline = 1 + max(view.last_timeline, *(report.end.timeline for report in reports.values()))
    timeline = max(timeline, least)
    line = [timeline - 1, reports[me].end.position, "no recovery target specified", now, me]
    history = [*(history if isinstance(history, list) else ()), line]
    note = LastLeader(me, timeline, last.standbys if last and step.proved else ())
    put = {**view.sync_rewritten(), LAST_LEADER_KEY: note.to_json(), "history": json.dumps(history)}
    return timeline, put, view.revisions("leader", "sync", LAST_LEADER_KEY)


@dataclass(frozen=True)
class LeaderState:
    """What a primary says: a commit waits for `waits_for` of the standbys in `names`.

    `end` is the end of its WAL, and `flushed` how much of that each standby has on disk.
    """

    end: WalEnd
    waits_for: int
    names: frozenset[str]
    flushed: Mapping[str, int]


def leader_note(me: str, view: EtcdView, roster: Roster, state: LeaderState) -> LastLeader | None:
    """What the leader should have noted in etcd; None if it is not the leader in this view.

    The `state` must have been read after the view, and the note is valid only if `sync` has not
    changed since that view.
    """
    sync, last = view.cluster.sync, view.last_leader
    if view.leader != me or sync is None or sync.leader != me:
        return None
    voters = frozenset(sync.standbys)
    since = last.since if last and last.member == me else None
    in_force = state.waits_for - len(state.names - voters) >= len(voters) - sync.quorum
    if since is None and voters and in_force and view.cluster.mode is Mode.QUORUM:
        since = state.end
    # A member that has left or may not lead counts until a lasting voter has all that it may have
    # acknowledged.
    standbys = voters or state.names.intersection(state.flushed)
    standbys |= frozenset(last.standbys if last else ())
    lasting = (state.flushed.get(name, 0) for name in voters & roster.candidates)
    if voters and max(lasting, default=0) >= (since or state.end).position:
        standbys &= voters | roster.candidates
    timeline = max(state.end.timeline, last.timeline if last else 0)
    return LastLeader(me, timeline, tuple(sorted(standbys)), since)
