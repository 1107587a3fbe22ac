"""Decides an agent's next step in a fast failover. Pure: no I/O, no clock.

1. Each standby *suspects* a leader that is silent, completes no commits, or has a full disk.
2. When all voters and most members do, each *revokes* it: it promises on disk to acknowledge
   nothing to that leader, blocks it in its packet filter, and says so in etcd with its position.
3. When all voters have revoked, the leader cannot complete a commit. One agent *deposes* it, by
   giving the leader key to the voter with most WAL. The guard checks that member (`proof.py`).
4. Each agent *lifts* its block when its server can no longer follow the old leader.
"""

from __future__ import annotations

from collections.abc import Mapping

from pgstead.agent.common.wal import WalEnd
from pgstead.agent.daemon.keys import HOLD_KEY, LAST_LEADER_KEY, PRESENCE_KEYS, VOTE_KEYS
from pgstead.agent.failover.cluster import FOLLOWS, Mode, Stored, stored_json
from pgstead.agent.failover.observation import (
    REVOKED,
    SUSPECTS,
    WITHDRAWN,
    EtcdView,
    Observation,
    Promise,
)
from pgstead.agent.failover.room import Room
from pgstead.agent.failover.steps import (
    Block,
    CastVote,
    Depose,
    EndLease,
    FailoverStep,
    Lift,
    MakePromise,
    Wait,
)

TOO_FEW_STANDBYS = "too few standbys run for a new leader to write"

MOST_FAILOVERS, FAILOVER_PERIOD = 3, 600
"""After so many failovers in so many seconds, a leader is deposed only once it has failed for as
long as Patroni's lease lasts."""


def next_step(seen: Observation) -> FailoverStep:
    """The step that follows from this observation alone."""
    view, promise = seen.view, seen.promise
    if promise is not None and not seen.blocks and not seen.trouble:
        return Block()
    if view is None:
        return Wait(closely=promise is not None or seen.leader_failed)
    if promise is None:
        return _without_promise(seen, view)
    if view.term == promise.term:
        return _in_promised_term(seen, view, promise)
    return _after_promised_term(seen, view, promise)


def hindrance(view: EtcdView, *, failed_long: bool = False) -> str:
    """Why no agent may depose this leader now; empty if they may."""
    leader = view.members.get(view.leader)
    reasons = (
        (view.cluster.failover, "a switchover or failover is requested"),
        (not (leader and leader.running and leader.primary), "the leader is starting or stopping"),
        (
            len(view.failovers) >= MOST_FAILOVERS and not failed_long,
            f"there were {MOST_FAILOVERS} failovers within {FAILOVER_PERIOD // 60} minutes",
        ),
        (not any(map(view.may_lead, view.voters)), "no synchronous standby can lead"),
    )
    return lasting_hindrance(view) or next((reason for holds, reason in reasons if holds), "")


def lasting_hindrance(view: EtcdView) -> str:
    """The hindrances that a leader may rely on for some seconds after it last saw them."""
    cluster = view.cluster
    reasons = (
        (not view.leader, "there is no leader"),
        (cluster.follows, FOLLOWS),
        (cluster.mode is Mode.ASYNCHRONOUS, "replication is asynchronous"),
        (not cluster.strict, "synchronous replication is not strict"),
        (cluster.paused, "Patroni is paused"),
        (view.held, f"{view.held} is changing the cluster"),
        (len(view.standbys) <= cluster.node_count, TOO_FEW_STANDBYS),
    )
    return next((reason for holds, reason in reasons if holds), "")


def is_in_order(view: EtcdView) -> bool:
    """Whether the leader's note is complete, and every other member streams on its timeline."""
    leader, note = view.members.get(view.leader), view.last_leader
    if leader is None or not (note and note.since) or view.unfit:
        return False
    others = (member for member in view.members.values() if member is not leader)
    return all(member.streams and member.timeline == leader.timeline for member in others)


def failover_report(keys: Mapping[str, Stored], member: str) -> dict[str, object]:
    """What the task `failover` of that member's agent says; empty if it does not run."""
    presence = stored_json(keys, PRESENCE_KEYS + member) or {}
    return dict(presence.get("tasks", {}).get("failover", {}))


def has_room_elsewhere(view: EtcdView) -> bool:
    """Whether the leader's disk is full, while a standby that can take over has ample room."""
    members = (view.leader, *view.voters)
    rooms = {name: failover_report(view.keys, name).get("room") for name in members}
    return rooms[view.leader] == Room.NONE and any(
        rooms[name] == Room.AMPLE and view.may_lead(name) for name in view.voters
    )


def _without_promise(seen: Observation, view: EtcdView) -> FailoverStep:
    """Suspect a leader that has failed, and make the promise once the others agree."""
    own_vote, server = view.vote_of(seen.me), seen.server
    can_vote = server.standby and server.streamed and not seen.trouble and view.leader != seen.me
    if not (seen.leader_failed and can_vote) or _is_hindered(seen, view):
        return _vote(seen, view, WITHDRAWN) if own_vote in (SUSPECTS, REVOKED) else Wait()
    if own_vote != SUSPECTS:
        return _vote(seen, view, SUSPECTS)
    if not _enough_agree(view) or view.cluster.leader is None:
        return Wait(closely=True)
    lease, after = view.cluster.leader.lease, view.votes[seen.me].revision
    return MakePromise(Promise(view.leader, view.address, view.term, lease, after))


def _is_hindered(seen: Observation, view: EtcdView) -> bool:
    return seen.leader_needed or bool(hindrance(view, failed_long=seen.failed_long))


def _enough_agree(view: EtcdView) -> bool:
    """All voters must agree, and most members: a single voter may only have lost its own link."""
    against = {name for name in view.members if view.vote_of(name) in (SUSPECTS, REVOKED)}
    return against.issuperset(view.voters) and 2 * len(against) > len(view.members)


def _in_promised_term(seen: Observation, view: EtcdView, promise: Promise) -> FailoverStep:
    """Depose the leader, or give up. The vote goes before the block, since others rely on it."""
    own_vote = view.vote_of(seen.me)
    if own_vote == WITHDRAWN:
        return Lift()
    keeps_promise = bool(own_vote) and seen.blocks and seen.server.streamed and not seen.overdue
    is_hindered = _is_hindered(seen, view) or not _enough_agree(view)
    if not keeps_promise or is_hindered:
        return _vote(seen, view, WITHDRAWN)
    if own_vote == SUSPECTS:
        return _vote(seen, view, REVOKED)
    # A vote from before this agent's own suspicion may be that of an agent which has died since.
    if any(
        view.vote_of(name) != REVOKED or view.votes[name].revision <= promise.after
        for name in view.voters
    ):
        return Wait(closely=True)
    ends = {name: WalEnd(0, view.votes[name].position) for name in view.voters}
    successor = view.best_of(ends, {name: view.votes[name].backlog for name in view.voters})
    votes = (VOTE_KEYS + name for name in (seen.me, *view.voters))
    relied_on = ("leader", "sync", "config", "failover", HOLD_KEY, LAST_LEADER_KEY, *votes)
    return Depose(successor, view.revisions(*relied_on))


def _after_promised_term(seen: Observation, view: EtcdView, promise: Promise) -> FailoverStep:
    """A new leader is not enough to lift the block: this server may still follow the old one."""
    old, server = view.members.get(promise.leader), seen.server
    leads_again = view.leader == promise.leader or view.address == promise.address
    is_demoted = old is not None and old.running and not old.primary
    if leads_again or is_demoted:
        return Lift()
    if not view.leader:
        return Wait(closely=not seen.overdue)
    if promise.lease:
        return EndLease()
    if server.primary or server.sender not in ("", promise.address):
        return Lift()
    return Wait(closely=not seen.overdue)


def _vote(seen: Observation, view: EtcdView, state: str) -> CastVote:
    unchanged = view.revisions("leader", VOTE_KEYS + seen.me)
    return CastVote(state, unchanged, seen.server.position, seen.server.backlog)
