"""Who could win an election: Patroni's own rule."""

from dataclasses import replace
from typing import Any

import pytest

from pgstead.agent.failover.cluster import LeaderKey, Member, Mode, Sync
from pgstead.sentinel.observation import Dcs, Seen, obstacle

QUORUM = Dcs(LeaderKey("a", 1, 1), sync=Sync("a", ("b", "c"), 1), mode=Mode.QUORUM, timeline=3)
ON = replace(QUORUM, mode=Mode.SYNCHRONOUS, sync=Sync("a", ("b",)))


def standby(name: str, **changes: Any) -> Member:
    one = Member(name, answers=True, running=True, position=100, timeline=3)
    return replace(one, **changes)


def why(dcs: Dcs, *members: Member) -> str:
    asked = {"a": Member("a", answers=False), **{one.name: one for one in members}}
    return obstacle(Seen(0, 0, dcs, members=asked))


def test_in_quorum_mode_enough_of_those_who_vote_must_be_seen() -> None:
    assert why(QUORUM, standby("b"), standby("c")) == ""
    assert why(QUORUM, standby("b")) == "Patroni needs 2 of b, c; running standbys: b"
    assert why(QUORUM) == "Patroni needs 2 of b, c; running standbys: none"


def test_the_old_leader_does_not_vote() -> None:
    two = replace(QUORUM, sync=Sync("a", ("b",), 1))
    assert "Patroni needs 2 of b" in why(two, standby("b"))
    assert why(replace(two, sync=Sync("a", ("b",), 0)), standby("b")) == ""


def test_one_who_does_not_vote_needs_one_more() -> None:
    three = replace(QUORUM, sync=Sync("a", ("b", "c"), 1))
    behind = standby("b", position=90), standby("c", position=90)
    assert why(three, *behind, standby("d")) == ""
    assert "running standbys" in why(three, behind[0], standby("d"))


def test_one_who_may_not_lead_gives_no_vote() -> None:
    barred = standby("b", eligible=False)
    assert "Patroni needs 2 of b, c" in why(QUORUM, barred, standby("c"))
    assert why(ON, barred, standby("c")) == "Patroni needs one of b; running standbys: b, c"


def test_one_that_lacks_too_much_of_what_the_leader_told_of() -> None:
    for dcs in (QUORUM, ON):
        told = replace(dcs, position=100 + 1048577)
        found = why(told, standby("b"), standby("c"))
        assert "too far behind: b, c (maximum_lag_on_failover is 1048576 bytes)" in found
        assert why(replace(told, most_lag=1 << 50), standby("b"), standby("c")) == ""


def test_of_two_that_are_as_far_the_preferred_one_wins() -> None:
    preferred = standby("c", priority=2)
    assert why(QUORUM, standby("b"), preferred) == ""
    assert "running standbys" in why(
        replace(QUORUM, failsafe=frozenset("ab")), standby("b"), preferred
    )


def test_in_synchronous_mode_one_of_those_commits_waited_for() -> None:
    assert why(ON, standby("b")) == ""
    assert why(ON, standby("c")) == "Patroni needs one of b; running standbys: c"


def test_one_that_has_less_than_another_does_not_win() -> None:
    ahead = standby("b", eligible=False, position=200)
    assert "running standbys" in why(QUORUM, ahead, standby("c"))
    assert why(QUORUM, replace(ahead, eligible=True), standby("c")) == ""


@pytest.mark.parametrize(
    "change",
    [
        {"answers": False},
        {"running": False},
        {"position": 0},
        {"timeline": 2},
        {"eligible": False},
    ],
)
def test_one_that_cannot_lead(change: dict[str, Any]) -> None:
    assert "running standbys" in why(ON, standby("b", **change))


def test_one_that_is_no_part_of_failsafe_mode() -> None:
    assert why(replace(ON, failsafe=frozenset({"a", "b"})), standby("b")) == ""
    assert "running standbys" in why(replace(ON, failsafe=frozenset({"a", "c"})), standby("b"))


def test_a_second_primary() -> None:
    assert why(QUORUM, standby("b", primary=True), standby("c")) == "b is a primary already"


def test_asynchronous_replication_may_lack_rows() -> None:
    asynchronous = replace(QUORUM, mode=Mode.ASYNCHRONOUS, sync=None)
    assert why(asynchronous, standby("b")).startswith("replication is not synchronous")
    assert why(replace(ON, sync=None), standby("b")) == "there is no synchronous standby"
