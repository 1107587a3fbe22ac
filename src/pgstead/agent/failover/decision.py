"""Decides an agent's next step in a failover. Pure: no I/O, no clock.

Standbys suspect a silent leader. When all that may confirm its commits do, each cuts itself off
from it and says so. From then on it can confirm no write, so its key may go, and Patroni elects.
"""

from __future__ import annotations

from pgstead.agent.daemon.keys import HOLD_KEY, VOTE_KEYS
from pgstead.agent.failover.cluster import FOLLOWS, Mode
from pgstead.agent.failover.observation import (
    REVOKED,
    SUSPECTS,
    WITHDRAWN,
    EtcdView,
    Observation,
    Promise,
)
from pgstead.agent.failover.promotion import promotion_obstacle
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
"""After so many in so many seconds, the next one is left to Patroni's lease."""


def next_step(seen: Observation) -> FailoverStep:
    """The step that follows from this observation alone."""
    view, promise = seen.view, seen.promise
    if promise is not None and not seen.blocks and not seen.trouble:
        return Block()
    if view is None:
        return Wait(closely=promise is not None or seen.silent)
    if promise is None:
        return _without_promise(seen, view)
    if view.term == promise.term:
        return _in_promised_term(seen, view, promise)
    return _after_promised_term(seen, view, promise)


def hindrance(view: EtcdView) -> str:
    """Why no agent may depose this leader, whatever it does; empty if they may."""
    leader = view.members.get(view.leader)
    reasons = (
        (view.cluster.failover, "a switchover or failover is requested"),
        (not (leader and leader.running and leader.primary), "the leader is starting or stopping"),
        (
            len(view.failovers) >= MOST_FAILOVERS,
            f"there were {MOST_FAILOVERS} failovers within {FAILOVER_PERIOD // 60} minutes",
        ),
    )
    passing = next((reason for holds, reason in reasons if holds), "")
    return lasting_hindrance(view) or passing or promotion_obstacle(view.cluster, view.standbys)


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
        (not view.voters, "there is no synchronous standby"),
    )
    return next((reason for holds, reason in reasons if holds), "")


def _without_promise(seen: Observation, view: EtcdView) -> FailoverStep:
    own, server = view.says(seen.me), seen.server
    able = server.standby and server.streamed and not seen.trouble and view.leader != seen.me
    if not (seen.silent and able and race_is_over(seen, view) and not hindrance(view)):
        return _vote(seen, view, WITHDRAWN) if own in (SUSPECTS, REVOKED) else Wait()
    if own != SUSPECTS:
        return _vote(seen, view, SUSPECTS)
    if not _agree(view) or view.cluster.leader is None:
        return Wait(closely=True)
    lease, after = view.cluster.leader.lease, view.votes[seen.me].revision
    return MakePromise(Promise(view.leader, view.address, view.term, lease, after))


def race_is_over(seen: Observation, view: EtcdView) -> bool:
    """Whether no Patroni still acts on what it saw before this term.

    One that found itself the best takes the key whenever that is free, with no second look at what
    was confirmed meanwhile. Each of its loops ends within `ttl`, by writing its member's key.
    """
    others = view.revisions(*(f"members/{one}" for one in view.known if one != view.leader))
    return seen.listened > view.cluster.ttl or all(one > view.term for one in others.values())


def _agree(view: EtcdView) -> bool:
    """All voters, and most members: one synchronous standby may only have lost its own link."""
    against = {one for one in view.members if view.says(one) in (SUSPECTS, REVOKED)}
    return against.issuperset(view.voters) and 2 * len(against) > len(view.members)


def _in_promised_term(seen: Observation, view: EtcdView, promise: Promise) -> FailoverStep:
    """Depose the leader, or give up: first in etcd, where others count on the vote."""
    own = view.says(seen.me)
    if own == WITHDRAWN:
        return Lift()
    # With another lease, its Patroni has started again, and `EndLease` would miss it.
    able = seen.blocks and seen.server.streamed and view.keys["leader"].lease == promise.lease
    if not own or not able or seen.overdue or hindrance(view) or not _agree(view):
        return _vote(seen, view, WITHDRAWN)
    if own == SUSPECTS:
        return _vote(seen, view, REVOKED)
    # A vote from before this agent's own suspicion may be that of an agent which has died since.
    if any(
        view.says(one) != REVOKED or view.votes[one].revision <= promise.after
        for one in view.voters
    ):
        return Wait(closely=True)
    votes = (VOTE_KEYS + one for one in (seen.me, *view.voters))
    return Depose(view.revisions("leader", "sync", "config", "failover", HOLD_KEY, *votes))


def _after_promised_term(seen: Observation, view: EtcdView, promise: Promise) -> FailoverStep:
    """A new leader is not enough to lift the block: this server may still follow the old one."""
    if not view.leader:
        return Wait(closely=not seen.overdue)
    old, server = view.members.get(promise.leader), seen.server
    leads_again = view.leader == promise.leader or view.address == promise.address
    if leads_again or (old is not None and old.streams):
        return Lift()
    if promise.lease:
        return EndLease()
    if server.primary or server.sender not in ("", promise.address):
        return Lift()
    return Wait(closely=not seen.overdue)


def _vote(seen: Observation, view: EtcdView, state: str) -> CastVote:
    return CastVote(state, view.revisions("leader", VOTE_KEYS + seen.me))
