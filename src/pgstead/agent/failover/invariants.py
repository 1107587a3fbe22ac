"""Safety rules for every step of an agent, checked independently of how it was decided."""

from __future__ import annotations

from collections.abc import Iterator

from pgstead.agent.daemon.keys import HOLD_KEY, VOTE_KEYS
from pgstead.agent.failover.cluster import Mode
from pgstead.agent.failover.observation import REVOKED, WITHDRAWN, EtcdView, Observation, Promise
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


class UnsafeStep(Exception):
    """A step would break a safety rule: a bug in the decision, caught before it does harm."""


def check_step(step: FailoverStep, seen: Observation) -> None:
    """Raise `UnsafeStep` if the step breaks a rule."""
    if broken := [rule for rule, holds in _safety_rules(step, seen) if not holds]:
        raise UnsafeStep(f"{step} would break a safety rule, please report it: {'; '.join(broken)}")


def _safety_rules(step: FailoverStep, seen: Observation) -> Iterator[tuple[str, bool]]:
    view, promise = seen.view, seen.promise
    if isinstance(step, (Block, EndLease, Lift)):
        yield "there is a promise", promise is not None
    if isinstance(step, (Wait, Block)):
        return
    if view is None:
        yield "nothing is decided without etcd's quorum", False
        return
    if isinstance(step, (MakePromise, Depose)):
        yield from _fencing_rules(view)
    if isinstance(step, MakePromise):
        yield "one promise at a time", promise is None
        yield "a leader that works is not cut off", seen.leader_failed
        yield "only a standby promises", seen.server.standby and seen.me != view.leader
    if isinstance(step, CastVote):
        guards = view.revisions("leader", VOTE_KEYS + seen.me)
        yield "a late vote cannot replace a newer one", guards.items() <= step.unchanged.items()
        kept = promise is not None and promise.term == view.term and seen.blocks
        yield (
            "a revocation is on disk and in effect before it is told",
            step.state != REVOKED or kept,
        )
    if isinstance(step, Depose):
        yield "every voter has revoked", all(view.vote_of(name) == REVOKED for name in view.voters)
        yield (
            "the successor is a voter that may lead",
            (step.successor in view.voters and view.may_lead(step.successor)),
        )
        votes = (VOTE_KEYS + name for name in view.voters)
        guards = view.revisions("leader", "sync", "config", "failover", HOLD_KEY, *votes)
        yield "all that it relies on is unchanged", guards.items() <= step.unchanged.items()
    if isinstance(step, EndLease) and promise is not None:
        yield "a lease is ended once another member leads", view.leader not in ("", promise.leader)
    if isinstance(step, Lift) and promise is not None:
        yield from _lifting_rules(seen, view, promise)


def _lifting_rules(
    seen: Observation, view: EtcdView, promise: Promise
) -> Iterator[tuple[str, bool]]:
    old = view.members.get(promise.leader)
    follows_another = seen.server.sender not in ("", promise.address)
    has_left = bool(view.leader) and (seen.server.primary or follows_another)
    is_demoted = bool(old and old.running and not old.primary)
    if view.term == promise.term:
        yield "a vote is withdrawn before its block goes", view.vote_of(seen.me) == WITHDRAWN
    elif view.leader != promise.leader and view.address != promise.address:
        yield "a deposed leader gets no confirmation again", has_left or is_demoted


def _fencing_rules(view: EtcdView) -> Iterator[tuple[str, bool]]:
    cluster = view.cluster
    waits = cluster.mode is not Mode.ASYNCHRONOUS and cluster.strict
    yield "every commit waits for a standby", waits
    yield "nothing is done while Patroni is paused", not cluster.paused
    yield "nothing is done while a command changes the cluster", not view.held
    yield "nothing is done during a switchover", not cluster.failover
