"""Whether Patroni would promote one of the members that answer: its own rule, applied from outside.

This is `patroni.ha.Ha.is_healthiest_node` of Patroni 4.1.6. A candidate is a running standby that
may lead, takes part in failsafe mode, and lags behind the leader's last known position by at most
`maximum_lag_on_failover`, which counts in synchronous mode, too. With synchronous replication it is
compared only to the members that vote: except for the former leader, none may be ahead of it, or
equal and preferred. With mode "on", commits must have waited for it; with "quorum", it must see
`quorum` other voters. A member that may not lead has no vote.

Two points are stricter than Patroni. Nothing is fenced in favour of a member on an older timeline,
whatever is configured. And a member that is ahead counts even if it has diverged, as before 4.1.6.
"""

from __future__ import annotations

from collections.abc import Iterable

from pgstead.agent.failover.cluster import FOLLOWS, ClusterState, Member, Mode, Sync


def promotion_obstacle(dcs: ClusterState, others: Iterable[Member]) -> str:
    """Why Patroni would promote none of the members besides the leader; empty if it would."""
    if dcs.follows:
        return FOLLOWS
    if dcs.mode is Mode.ASYNCHRONOUS:
        return "replication is not synchronous, so data could be lost"
    if dcs.sync is None:
        return "there is no synchronous standby"
    standbys = [member for member in others if member.running and member.position > 0]
    primary = next((member.name for member in standbys if member.primary), None)
    if primary is not None:
        return f"{primary} is a primary already"
    winners = [member for member in standbys if _wins(member, standbys, dcs, dcs.sync)]
    return "" if winners else _why_none_wins(standbys, dcs, dcs.sync)


def _wins(candidate: Member, standbys: list[Member], dcs: ClusterState, sync: Sync) -> bool:
    if not candidate.eligible or candidate.timeline < dcs.timeline or _lags(candidate, dcs):
        return False
    if dcs.failsafe and candidate.name not in dcs.failsafe:
        return False
    if dcs.mode is Mode.SYNCHRONOUS and candidate.name not in sync.members:
        return False
    rivals = [rival for rival in standbys if rival.name in sync.members and rival.eligible]
    rivals = [rival for rival in rivals if rival.name != candidate.name]
    if any(_defers(candidate, rival) for rival in rivals if rival.name != sync.leader):
        return False
    if dcs.mode is Mode.SYNCHRONOUS and not sync.quorum:  # a quorum may outlast its mode
        return True
    behind = [rival for rival in rivals if rival.position <= candidate.position]
    votes = len(behind) - (0 if candidate.name in sync.members else 1)
    return votes >= sync.quorum or (candidate.name == sync.leader and behind == rivals)


def _lags(member: Member, dcs: ClusterState) -> bool:
    return dcs.position - member.position > dcs.most_lag


def _defers(candidate: Member, rival: Member) -> bool:
    """Whether the first would let the other one lead."""
    return (rival.position, rival.priority) > (candidate.position, candidate.priority)


def _why_none_wins(standbys: list[Member], dcs: ClusterState, sync: Sync) -> str:
    late = ", ".join(sorted(member.name for member in standbys if _lags(member, dcs)))
    names = ", ".join(sorted(member.name for member in standbys)) or "none"
    lag = (
        f"; too far behind: {late} (maximum_lag_on_failover is {dcs.most_lag} bytes)"
        if late
        else ""
    )
    if dcs.mode is Mode.QUORUM or sync.quorum:
        needed = sync.quorum + 1
        wanted = f"{needed} of {', '.join(sync.standbys) or 'none'}"
    else:
        wanted = f"one of {', '.join(sync.standbys) or 'none'}"
    return f"Patroni needs {wanted}; running standbys: {names}{lag}"
