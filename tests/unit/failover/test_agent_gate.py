"""When a primary serves its clients. It last read etcd at the time 100; the limit is 1 s."""

from __future__ import annotations

import pytest

from pgstead.agent.daemon.keys import FAILOVER_KEYS, HOLD_KEY
from pgstead.agent.failover.gate import GATE_HELD, GATE_OPEN, GATE_SHUT, Tenure, gate_state
from pgstead.agent.failover.observation import REVOKED
from support.agent_views import TERM, Keys, config, leader, member, stored, sync, view, votes

NO_KEY: Keys = {"leader": None}
ENDED: Keys = {**NO_KEY, f"{FAILOVER_KEYS}{TERM}": stored("b")}
HELD: Keys = {HOLD_KEY: stored("up")}


def tenure(*views: Keys) -> Tenure:
    found = Tenure()
    for one in views:
        found = found.after(view(one), "a", 100)
    return found


def gate(known: Tenure, now: float, followed: float = 0, closed: float | None = None) -> str:
    return gate_state(known, followed, now, 1, closed)


def test_either_etcd_or_a_voter_keeps_it_open() -> None:
    assert gate(tenure({}), 101) == GATE_OPEN
    assert gate(tenure({}), 101.1) == GATE_HELD
    assert gate(tenure({}), 500, followed=499, closed=101) == GATE_OPEN


def test_sessions_wait_before_they_end_even_after_a_long_stall_of_the_agent() -> None:
    assert gate(tenure({}), 160) == GATE_HELD
    assert gate(tenure({}), 161, closed=160) == GATE_HELD
    assert gate(tenure({}), 161.1, closed=160) == GATE_SHUT


@pytest.mark.parametrize("keys", [NO_KEY, votes(b=REVOKED, c=REVOKED)], ids=["no key", "revoked"])
def test_in_doubt_only_a_voter_keeps_it_open(keys: Keys) -> None:
    assert gate(tenure({}, keys), 100) == GATE_HELD
    assert gate(tenure({}, keys), 100, followed=100) == GATE_OPEN
    assert gate(tenure({}, keys, votes(b=REVOKED)), 100) == GATE_OPEN


@pytest.mark.parametrize("before", [{}, HELD, sync("")], ids=["exposed", "held", "no voters"])
@pytest.mark.parametrize("keys", [ENDED, leader("b", 40)], ids=["ended", "another leads"])
def test_a_deposed_primary_is_shut_at_once_until_it_leads_again(before: Keys, keys: Keys) -> None:
    assert gate(tenure(before, keys), 100, followed=100) == GATE_SHUT
    assert gate(tenure(before, keys, NO_KEY), 100, followed=100) == GATE_SHUT
    assert gate(tenure(before, keys, leader("a", 50)), 100) == GATE_OPEN


def test_a_server_that_was_just_promoted_is_not_shut_by_an_earlier_read() -> None:
    assert gate(tenure(leader("b")), 200) == GATE_OPEN


@pytest.mark.parametrize("keys", [NO_KEY, leader("b", 40)], ids=["no key", "another leads"])
def test_a_pause_opens_it(keys: Keys) -> None:
    assert gate(tenure({}, keys, keys | config(pause=True)), 200, closed=100) == GATE_OPEN


@pytest.mark.parametrize(
    "keys",
    [
        config(pause=True),
        config(synchronous_mode=False),
        config(synchronous_mode_strict=False),
        {"members/c": None},
    ],
    ids=["paused", "asynchronous", "not strict", "one standby"],
)
def test_a_primary_that_no_agent_would_depose_stays_open(keys: Keys) -> None:
    assert gate(tenure(keys), 200) == GATE_OPEN


@pytest.mark.parametrize(
    "keys",
    [
        {"status": stored({"optime": 1 << 30})},
        member("a", role="replica"),
        {f"{FAILOVER_KEYS}{term}": stored("b") for term in (1, 2, 3)},
    ],
    ids=["standbys lag", "just promoted", "many failovers"],
)
def test_a_hindrance_that_may_pass_unseen_does_not_keep_it_open(keys: Keys) -> None:
    assert gate(tenure(keys), 102) == GATE_HELD


def test_a_hold_counts_for_ten_seconds_after_it_was_seen() -> None:
    assert gate(tenure(HELD), 110) == GATE_OPEN
    assert gate(tenure(HELD), 111) == GATE_HELD
