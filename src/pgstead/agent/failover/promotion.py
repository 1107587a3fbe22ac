"""Whether Patroni would promote one of the members that answer: its own rule, applied from outside.

This is `patroni.ha.Ha.is_healthiest_node` of Patroni 4.1. A candidate is a running standby that may
lead, takes part in failsafe mode, and lags behind the leader's last known position by no more than
`maximum_lag_on_failover`, which counts in synchronous mode, too. With synchronous replication it is
compared only to the members that vote: except for the former leader, none may be ahead of it, or
equal and preferred. With mode "on", commits must have waited for it; with "quorum", it must see
`quorum` other voters. A member that may not lead has no vote.

One point is stricter than Patroni, which checks timelines only if it is configured to: nothing is
fenced in favour of a member on an older timeline.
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
    racing = [one for one in others if one.running and one.position > 0]
    primary = next((one.name for one in racing if one.primary), None)
    if primary is not None:
        return f"{primary} is a primary already"
    wins = [one for one in racing if _wins(one, racing, dcs, dcs.sync)]
    return "" if wins else _why_none_wins(racing, dcs, dcs.sync)


def _wins(one: Member, racing: list[Member], dcs: ClusterState, sync: Sync) -> bool:
    if not one.eligible or one.timeline < dcs.timeline or _lags(one, dcs):
        return False
    if dcs.failsafe and one.name not in dcs.failsafe:
        return False
    if dcs.mode is Mode.SYNCHRONOUS and one.name not in sync.members:
        return False
    rivals = [each for each in racing if each.name in sync.members and each.eligible]
    rivals = [each for each in rivals if each.name != one.name]
    if any(_defers(one, each) for each in rivals if each.name != sync.leader):
        return False
    if dcs.mode is Mode.SYNCHRONOUS:
        return True
    behind = [each for each in rivals if each.position <= one.position]
    votes = len(behind) - (0 if one.name in sync.members else 1)
    return votes >= sync.quorum or (one.name == sync.leader and behind == rivals)


def _lags(one: Member, dcs: ClusterState) -> bool:
    return dcs.position - one.position > dcs.most_lag


def _defers(one: Member, other: Member) -> bool:
    """Whether the first would let the other one lead."""
    return (other.position, other.priority) > (one.position, one.priority)


def _why_none_wins(racing: list[Member], dcs: ClusterState, sync: Sync) -> str:
    late = ", ".join(sorted(one.name for one in racing if _lags(one, dcs)))
    names = ", ".join(sorted(one.name for one in racing)) or "none"
    lag = (
        f"; too far behind: {late} (maximum_lag_on_failover is {dcs.most_lag} bytes)"
        if late
        else ""
    )
    if dcs.mode is Mode.QUORUM:
        needed = sync.quorum + 1
        wanted = f"{needed} of {', '.join(sync.standbys) or 'none'}"
    else:
        wanted = f"one of {', '.join(sync.standbys) or 'none'}"
    return f"Patroni needs {wanted}; running standbys: {names}{lag}"
