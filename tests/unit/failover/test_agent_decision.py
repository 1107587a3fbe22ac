"""Each single decision of an agent. `test_agent_model.py` has what comes of them together."""

from __future__ import annotations

from dataclasses import replace

import pytest

from pgstead.agent.daemon.keys import FAILOVER_KEYS, HOLD_KEY
from pgstead.agent.failover.decision import hindrance, next_step
from pgstead.agent.failover.invariants import check_step
from pgstead.agent.failover.observation import REVOKED, SUSPECTS, WITHDRAWN, Observation, OwnServer
from pgstead.agent.failover.steps import CastVote, Depose, MakePromise
from pgstead.agent.failover.watch import FailoverAges
from support.agent_views import (
    ADDRESSES,
    PROMISE,
    STANDBY,
    Keys,
    config,
    leader,
    member,
    promised,
    seen,
    stored,
    sync,
    unfit,
    view,
    votes,
)

HINDRANCES: dict[str, Keys] = {
    "there is no leader": {"leader": None},
    "replication is asynchronous": config(synchronous_mode=False),
    "synchronous replication is not strict": config(synchronous_mode_strict=False),
    "Patroni is paused": config(pause=True),
    "the cluster follows another site": config(standby_cluster={"host": "a"}),
    "pgstead up is changing the cluster": {HOLD_KEY: stored("pgstead up")},
    "a command is changing the cluster": {HOLD_KEY: stored("")},
    "too few standbys run for a new leader to write": member("c", state="stopped"),
    "a switchover or failover is requested": {"failover": stored({"leader": "a"})},
    "the leader is starting or stopping": member("a", state="stopping"),
    "there were 3 failovers within 10 minutes": {
        f"{FAILOVER_KEYS}{term}": stored("b") for term in (1, 2, 3)
    },
    "no synchronous standby can lead": member("c", tags={"nofailover": True}) | unfit("b"),
}
SUSPECTED, REFUSED = votes(b=SUSPECTS, c=SUSPECTS), votes(b=REVOKED, c=REVOKED)
ONE_VOTER = config(synchronous_mode=True) | sync("b")
ENDED = replace(PROMISE, lease=0)


def does(observation: Observation) -> str:
    step = next_step(observation)
    check_step(step, observation)
    return step.state if isinstance(step, CastVote) else type(step).__name__


@pytest.mark.parametrize("reason", HINDRANCES)
def test_a_hindrance_is_named_and_stops_a_failover_at_every_stage(reason: str) -> None:
    keys = HINDRANCES[reason]
    assert hindrance(view(keys)) == reason
    assert does(seen(keys)) == "Wait"
    expected = "Wait" if reason == "there is no leader" else WITHDRAWN
    assert does(seen(keys, SUSPECTED)) == does(promised(keys, REFUSED)) == expected


@pytest.mark.parametrize(
    ("keys", "reason"),
    [
        ({"config": None}, "there is no leader"),
        (config(synchronous_node_count=2), "too few standbys run for a new leader to write"),
        (sync(""), ""),
        (member("a", role="replica"), "the leader is starting or stopping"),
        ({"members/a": None}, "the leader is starting or stopping"),
        ({"failover": stored({})}, ""),
        ({f"{FAILOVER_KEYS}{term}": stored("b") for term in (1, 2)}, ""),
    ],
)
def test_what_else_hinders_and_what_does_not(keys: Keys, reason: str) -> None:
    assert hindrance(view(keys)) == reason


def test_a_failover_from_its_first_step_to_its_last() -> None:
    assert does(seen(leader_failed=False)) == "Wait"
    assert does(seen()) == SUSPECTS
    assert does(seen(votes(b=SUSPECTS))) == "Wait"
    assert next_step(seen(votes(20, b=SUSPECTS, c=SUSPECTS))) == MakePromise(PROMISE)
    assert does(promised(SUSPECTED, blocks=False)) == "Block"
    assert does(promised(SUSPECTED)) == REVOKED
    assert does(promised(votes(b=REVOKED, c=SUSPECTS))) == "Wait"
    assert does(promised(REFUSED)) == "Depose"
    assert does(promised({"leader": None})) == "Wait"
    assert does(promised(leader("c", 40))) == "EndLease"
    follows = replace(STANDBY, sender=ADDRESSES["c"])
    assert does(promised(leader("c", 40), promise=ENDED, server=follows)) == "Lift"


@pytest.mark.parametrize(
    "observation",
    [
        seen(view=None),
        seen(me="a"),
        seen(server=OwnServer()),
        seen(server=OwnServer(standby=True)),
        seen(trouble="no packet filter"),
    ],
    ids=["no etcd", "the leader", "down", "has not replayed its WAL", "no packet filter"],
)
def test_who_cannot_take_part_does_not_suspect(observation: Observation) -> None:
    assert does(observation) == "Wait"


def test_the_voter_with_most_wal_that_may_lead_gets_the_key() -> None:
    def successor(*changes: Keys) -> str:
        step = next_step(promised(votes(b=REVOKED), votes(position=1, c=REVOKED), *changes))
        assert isinstance(step, Depose)
        return step.successor

    assert successor() == "c"
    assert successor(member("c", tags={"nofailover": True})) == "b"
    assert successor(unfit("c")) == "b"
    assert successor(sync("")) == "c"
    assert successor(votes(position=1, backlog=9, c=REVOKED)) == "c"
    assert successor(votes(position=1, b=REVOKED)) == "b"
    assert successor(votes(position=1, backlog=9, b=REVOKED)) == "c"


def test_after_many_failovers_a_leader_is_deposed_once_it_has_failed_for_long() -> None:
    assert (
        does(seen(HINDRANCES["there were 3 failovers within 10 minutes"], failed_long=True))
        == SUSPECTS
    )


def test_a_suspicion_is_withdrawn_when_the_leader_answers() -> None:
    assert does(seen(SUSPECTED, leader_failed=False)) == WITHDRAWN


def test_votes_of_another_term_do_not_count() -> None:
    assert does(seen(votes(b=SUSPECTS), votes(term=9, c=SUSPECTS))) == "Wait"


def test_the_only_voter_needs_most_members_to_agree() -> None:
    assert does(seen(ONE_VOTER, votes(b=SUSPECTS))) == "Wait"
    assert does(seen(ONE_VOTER, SUSPECTED)) == "MakePromise"
    assert does(seen(ONE_VOTER, SUSPECTED, member("d"), member("e"))) == "Wait"
    assert does(promised(ONE_VOTER, votes(b=REVOKED, c=SUSPECTS))) == "Depose"


def test_a_revocation_from_before_the_own_suspicion_does_not_count() -> None:
    assert does(promised(votes(b=REVOKED), votes(19, c=REVOKED))) == "Wait"


@pytest.mark.parametrize(
    "observation",
    [
        promised(REFUSED, overdue=True),
        promised(votes(c=REVOKED)),
        promised(votes(b=REVOKED, c=WITHDRAWN)),
        promised(REFUSED, blocks=False, trouble="no packet filter"),
        promised(REFUSED, server=OwnServer(standby=True)),
    ],
    ids=["overdue", "vote expired", "another gave up", "no block", "restarted"],
)
def test_giving_up_begins_in_etcd(observation: Observation) -> None:
    assert does(observation) == WITHDRAWN


def test_without_etcd_a_block_is_restored_and_stays() -> None:
    assert does(promised(view=None, blocks=False)) == "Block"
    assert does(promised(view=None, overdue=True)) == "Wait"


@pytest.mark.parametrize("sender", ["", ADDRESSES["a"]])
def test_a_new_leader_alone_lifts_no_block(sender: str) -> None:
    server = replace(STANDBY, sender=sender)
    assert does(promised(leader("c", 40), promise=ENDED, server=server, overdue=True)) == "Wait"


@pytest.mark.parametrize(
    "observation",
    [
        promised(votes(b=WITHDRAWN)),
        promised(leader("a", 40)),
        promised(leader("b", 40), promise=ENDED, server=OwnServer(primary=True)),
        promised(leader("c", 40), member("a", role="replica")),
        promised(leader("d", 40), member("d", conn_url=f"postgres://{ADDRESSES['a']}:5432")),
    ],
    ids=["withdrawn", "leads again", "promoted", "demoted", "address reused"],
)
def test_when_a_block_is_lifted(observation: Observation) -> None:
    assert does(observation) == "Lift"


def test_a_failover_counts_for_ten_minutes_however_long_etcd_keeps_its_record() -> None:
    ages = FailoverAges()
    assert ages.outdated([1], 0) == []
    assert ages.outdated([1, 2], 599) == []
    assert ages.outdated([1, 2], 601) == [f"{FAILOVER_KEYS}1"]
    assert ages.outdated([2], 1200) == [f"{FAILOVER_KEYS}2"]
