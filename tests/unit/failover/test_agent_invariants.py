"""Each safety rule refuses a step that breaks it and no other."""

from __future__ import annotations

from dataclasses import replace

import pytest

from pgstead.agent.daemon.keys import HOLD_KEY, VOTE_KEYS
from pgstead.agent.failover.invariants import UnsafeStep, check_step
from pgstead.agent.failover.observation import REVOKED, SUSPECTS, Observation, OwnServer
from pgstead.agent.failover.steps import (
    Block,
    CastVote,
    Depose,
    EndLease,
    FailoverStep,
    Lift,
    MakePromise,
)
from support.agent_views import (
    ADDRESSES,
    PROMISE,
    STANDBY,
    config,
    leader,
    promised,
    seen,
    stored,
    view,
    votes,
)

REFUSED = votes(b=REVOKED, c=REVOKED)
GUARDS = view(REFUSED).revisions(
    "leader", "sync", "config", "failover", HOLD_KEY, f"{VOTE_KEYS}b", f"{VOTE_KEYS}c"
)
VOTE = view().revisions("leader", f"{VOTE_KEYS}b")
PROMISES, REVOKES = MakePromise(PROMISE), CastVote(REVOKED, VOTE)

BROKEN: dict[str, list[tuple[FailoverStep, Observation]]] = {
    "there is a promise": [(step, seen()) for step in (Block(), EndLease(), Lift())],
    "nothing is decided without etcd's quorum": [(Lift(), promised(view=None))],
    "every commit waits for a standby": [
        (PROMISES, seen(config(synchronous_mode=False))),
        (Depose("b", GUARDS), promised(REFUSED, config(synchronous_mode_strict=False))),
    ],
    "the successor is a voter that may lead": [(Depose("a", GUARDS), promised(REFUSED))],
    "nothing is done while Patroni is paused": [(PROMISES, seen(config(pause=True)))],
    "nothing is done while a command changes the cluster": [
        (PROMISES, seen({HOLD_KEY: stored("up")}))
    ],
    "nothing is done during a switchover": [
        (PROMISES, seen({"failover": stored({"member": "c"})}))
    ],
    "one promise at a time": [(PROMISES, promised())],
    "a leader that works is not cut off": [(PROMISES, seen(leader_failed=False))],
    "only a standby promises": [(PROMISES, seen(me="a")), (PROMISES, seen(server=OwnServer()))],
    "a late vote cannot replace a newer one": [
        (CastVote(SUSPECTS, {key: one}), seen()) for key, one in VOTE.items()
    ],
    "a revocation is on disk and in effect before it is told": [
        (REVOKES, seen(blocks=True)),
        (REVOKES, promised(blocks=False)),
        (REVOKES, promised(promise=replace(PROMISE, term=9))),
    ],
    "every voter has revoked": [(Depose("b", GUARDS), promised(votes(b=REVOKED, c=SUSPECTS)))],
    "all that it relies on is unchanged": [
        (
            Depose("b", {key: one for key, one in GUARDS.items() if key != left_out}),
            promised(REFUSED),
        )
        for left_out in GUARDS
    ],
    "a lease is ended once another member leads": [
        (EndLease(), promised()),
        (EndLease(), promised({"leader": None})),
    ],
    "a vote is withdrawn before its block goes": [
        (Lift(), promised(REFUSED)),
        (Lift(), promised()),
    ],
    "a deposed leader gets no confirmation again": [
        (Lift(), promised({"leader": None})),
        (Lift(), promised(leader("c", 40))),
        (Lift(), promised(leader("c", 40), server=replace(STANDBY, sender=ADDRESSES["a"]))),
    ],
}


@pytest.mark.parametrize("rule", BROKEN)
def test_a_step_that_breaks_a_rule_is_refused(rule: str) -> None:
    for step, observation in BROKEN[rule]:
        with pytest.raises(UnsafeStep, match=f"please report it: {rule}$"):
            check_step(step, observation)
