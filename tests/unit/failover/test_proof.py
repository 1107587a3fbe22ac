"""When b may be promoted after its leader a is gone, and what happens if not.

A number is where a member's WAL ends. Members without one do not answer.
"""

from __future__ import annotations

import json
from dataclasses import replace
from typing import Any

import pytest

from pgstead.agent.common.wal import WalEnd
from pgstead.agent.daemon.keys import ACCEPTED_LOSS_KEY, AWAITED_KEY, HOLD_KEY, LAST_LEADER_KEY
from pgstead.agent.failover.proof import Proof, WalReport, needs_leader, prove
from pgstead.agent.failover.succession import (
    AwaitProof,
    FetchWal,
    HandOver,
    LeaderState,
    Promote,
    awaited_members,
    guard_step,
    leader_note,
    nominee,
    promotion_record,
)
from pgstead.clusters.patroni.succession import Succession
from support.agent_views import ADDRESSES, TERM, config, leader, member, stored, sync, unfit
from support.successions import FREE, note, succession, wal

MODE_ON = config(synchronous_mode="on")
SLOTS = config(slots={"cdc": {"type": "logical"}})
OLD_SOURCE = ADDRESSES["a"]

PROVED = {
    "empty sync, permanent slots": succession("abc", sync(""), SLOTS, b=9, c=9),
    "two: the standby has acknowledged everything": succession("ab", sync("b"), b=9),
    "three: the other standby is behind": succession("abc", b=9, c=8),
    "three: the other standby is level": succession("abc", b=9, c=9),
    "three: more WAL on an abandoned timeline": succession(
        "abc", note("bc", timeline=2), b=wal(5, timeline=2), c=9
    ),
    "three: the last leader is back as a standby": succession("abc", a=9, b=9),
    "three: b alone, past the position from which it was the only voter": succession(
        "abc", sync("b"), note("bc", since=9), b=9
    ),
    "three, node_count 2: b alone, past the noted position": succession(
        "abc", sync("bc"), note("bc", since=5), b=9
    ),
    "five: all standbys": succession("abcde", sync("bcde", 3), b=9, c=9, d=1, e=1),
    "five: the last leader alone": succession("abcde", sync("bcde", 3), a=9, b=9),
    "five, node_count 2: three standbys": succession(
        "abcde", sync("bcde", 2), note("bcde", since=5), b=9, c=9, d=1
    ),
    "mode on: the synchronous standby alone": succession("abc", MODE_ON, sync("b"), b=9),
    "mode on: another one, level with it": succession("abcde", MODE_ON, sync("c"), b=9, c=9),
    "mode on, node_count 2: either of them": succession("abcde", MODE_ON, sync("bc"), b=9),
    "a member that never leads acknowledges nothing": succession(
        "abc", sync("b"), never_lead="c", b=9
    ),
    "a new copy that has caught up": succession("abc", b=9, c=wal(8, catching_up=False)),
    "a member has left, and the leader has struck it out": succession(
        "ab", sync("b"), note("b"), b=9
    ),
    "empty sync: all other members": succession("abc", sync(""), b=9, c=9),
    "empty sync, permanent slots: the last leader": succession("abc", sync(""), SLOTS, a=9, b=9),
    "permanent slots do not matter while sync names standbys": succession("abc", SLOTS, b=9, c=9),
    "no sync: the member that a restore has noted": succession(
        "abc", {"sync": None}, note("", of="b"), b=9
    ),
}

WAITING = {
    "three: b alone": (succession("abc", b=9), "ac"),
    "three: Patroni has dropped c from sync, and b may have lagged": (
        succession("abc", sync("b"), b=9),
        "ac",
    ),
    "three: b is short of the position from which it was the only voter": (
        succession("abc", sync("b"), note("bc", since=10), b=9),
        "ac",
    ),
    "three: sync has changed since the note": (
        succession("abc", note("bc", 5), {"sync": stored(sync("b")["sync"].value, 17)}, b=9),
        "ac",
    ),
    "three, node_count 2: b alone, without a note": (succession("abc", sync("bc"), b=9), "ac"),
    "c has restarted, and reports less than it has": (
        succession("abc", b=9, c=wal(1, replayed=False)),
        "ac",
    ),
    "c may still acknowledge commits to a": (
        succession("abc", b=9, c=wal(8, source=OLD_SOURCE)),
        "ac",
    ),
    "a still runs as a primary": (succession("abc", a=wal(9, primary=True), b=9), "ac"),
    "c was rebuilt from a backup": (succession("abc", b=9, c=wal(1, catching_up=True)), "ac"),
    "b was rebuilt from a backup": (succession("abc", b=wal(9, catching_up=True), c=1), "ab"),
    "five: three standbys": (succession("abcde", sync("bcde", 3), b=9, c=9, d=9), "ae"),
    "five, node_count 2: two standbys": (
        succession("abcde", sync("bcde", 2), note("bcde", since=5), b=9, c=9),
        "ade",
    ),
    "mode on: not the synchronous standby": (succession("abc", MODE_ON, sync("c"), b=9), "ac"),
    "mode on: b has written its own name into sync": (
        succession("abc", MODE_ON, sync("", of="b"), b=9),
        "ac",
    ),
    "mode on: b has led, but another member was promoted since": (
        succession(
            "abc", MODE_ON, sync("", of="b"), note("", of="b"), {"history": stored([[1, 5]])}, b=9
        ),
        "ac",
    ),
    "c never leads from now on, but was a voter": (
        succession("abc", sync("b"), note("bc"), never_lead="c", b=9),
        "ac",
    ),
    "d joins, and is not in b's stack file yet": (
        succession("abc", member("d", role="replica"), b=9, c=9),
        "ad",
    ),
    "c has left, and may have acknowledged what b lacks": (
        succession("ab", sync("b"), note("bc"), b=9),
        "ac",
    ),
    "empty sync: a member that never leads may have acknowledged": (
        succession("abc", sync(""), never_lead="c", b=9),
        "ac",
    ),
    "empty sync: the leader has noted a member that has left": (
        succession("abc", sync(""), note("bcx"), b=9, c=9),
        "ax",
    ),
}


def proof_for_b(seen: Succession) -> Proof:
    return prove("b", seen.view, seen.roster, seen.reports)


@pytest.mark.parametrize("case", PROVED)
def test_b_has_every_acknowledged_commit(case: str) -> None:
    assert proof_for_b(PROVED[case]).holds


@pytest.mark.parametrize("case", WAITING)
def test_b_waits_for_other_members(case: str) -> None:
    seen, awaited = WAITING[case]
    assert proof_for_b(seen) == Proof(holds=False, awaited=tuple(awaited))


def test_standbys_that_are_ahead_are_named_with_the_furthest_first() -> None:
    seen = succession("abcde", sync("bcde", 3), b=5, c=7, d=wal(1, timeline=2), e=9)
    assert proof_for_b(seen) == Proof(holds=False, ahead=("d", "e", "c"), awaited=("a",))


LOSS_ACCEPTED = {ACCEPTED_LOSS_KEY: stored("b")}
STEPS = {
    "proved": (succession("abc", b=9, c=8), Promote(), Promote()),
    "alone": (succession("abc", b=9), AwaitProof(("a", "c")), AwaitProof(("a", "c"))),
    "c is ahead": (succession("abc", b=8, c=9), AwaitProof(("c", "a")), HandOver("c")),
    "c has a newer timeline": (succession("abc", b=9, c=wal(1, 2)), HandOver("c"), HandOver("c")),
    "c is ahead, but never leads": (
        succession("abc", never_lead="c", b=8, c=9),
        AwaitProof(("c", "a")),
        FetchWal("c"),
    ),
    "c is ahead, but sick": (
        succession("abc", unfit("c"), b=8, c=9),
        AwaitProof(("c", "a")),
        FetchWal("c"),
    ),
    "c seems ahead, while b replays its WAL": (
        succession("abc", b=wal(1, replayed=False), c=9),
        AwaitProof(("c", "a")),
        AwaitProof(("c", "a")),
    ),
    "b is sick": (succession("abc", unfit("b"), b=9, c=9), HandOver("c"), HandOver("c")),
    "b was the last leader": (
        succession("abc", sync("ac", 1, of="b"), b=9),
        AwaitProof(("a", "c")),
        Promote(),
    ),
    "b was the last leader, but its disk has lost writes": (
        succession("abc", sync("ac", 1, of="b"), b=8, c=9),
        AwaitProof(("c", "a")),
        HandOver("c"),
    ),
    "b was promoted too late, and c may have acknowledged more since": (
        succession("abc", b=wal(5, 2), c=9),
        AwaitProof(("a", "c")),
        AwaitProof(("a", "c")),
    ),
    "b was promoted too late, and c has followed it": (
        succession("abc", b=wal(5, 2), c=wal(5, 2)),
        Promote(),
        Promote(),
    ),
    "b was promoted too late, and all others answer": (
        succession("abc", a=9, b=wal(5, 2), c=8),
        HandOver("a"),
        HandOver("a"),
    ),
    "c was promoted too late, and all others answer": (
        succession("abc", a=9, b=9, c=wal(5, 2)),
        Promote(),
        Promote(),
    ),
    "a loss is accepted": (
        succession("abc", LOSS_ACCEPTED, b=8, c=9),
        Promote(proved=False),
        Promote(proved=False),
    ),
    "a loss is accepted for another member": (
        succession("abc", {ACCEPTED_LOSS_KEY: stored("c")}, b=9),
        AwaitProof(("a", "c")),
        AwaitProof(("a", "c")),
    ),
}


@pytest.mark.parametrize("case", STEPS)
def test_what_the_guard_of_b_does_at_first_and_a_moment_later(case: str) -> None:
    seen, *expected = STEPS[case]
    steps = [
        guard_step("b", seen.view, seen.roster, seen.reports, patient=patient)
        for patient in (True, False)
    ]
    assert steps == expected


NOMINEES = {
    "the furthest standby": (succession("abc", FREE, sync(""), b=8, c=9), "c"),
    "whomever they follow": (succession("abc", FREE, b=9, c=wal(8, source=OLD_SOURCE)), "b"),
    "the furthest that may lead": (succession("abc", FREE, never_lead="c", b=8, c=9), "b"),
    "no proof": (succession("abcde", FREE, sync("bcde", 3), b=9, c=9), ""),
    "one standby could not acknowledge a commit": (succession("ab", FREE, sync("b"), b=9), ""),
    "a primary runs": (succession("abc", FREE, a=wal(9, primary=True), b=9, c=9), ""),
    "the key is taken": (succession("abc", b=9, c=9), ""),
    "its holder is sick and not promoted": (
        succession("abc", leader("a"), unfit("a"), b=9, c=8),
        "b",
    ),
    "its holder is sick, and leads": (
        succession("abc", leader("a"), member("a", role="primary"), unfit("a"), b=9, c=8),
        "",
    ),
    "a command is at work": (succession("abc", FREE, {HOLD_KEY: stored("up")}, b=9, c=9), ""),
    "paused": (succession("abc", FREE, config(pause=True), b=9, c=9), ""),
    "not strict": (succession("abc", FREE, config(synchronous_mode_strict=False), b=9, c=9), ""),
}


@pytest.mark.parametrize("case", NOMINEES)
def test_who_gets_a_leader_key_that_stays_free(case: str) -> None:
    seen, expected = NOMINEES[case]
    assert nominee(seen.view, seen.roster, seen.reports) == expected


def guard_waits(term: int) -> dict[str, Any]:
    return {AWAITED_KEY: stored({"term": term, "members": ["a", "c"]})}


AWAITED = {
    "b has the key": (succession("abc", b=9), "ac"),
    "nobody has the key": (succession("abc", FREE, b=9), "ac"),
    "the proof is only a matter of time": (succession("abc", b=8, c=9), ""),
    "b is promoted": (succession("abc", b=wal(9, primary=True)), ""),
    "its guard cannot reach c": (succession("abc", guard_waits(TERM), b=9, c=9), "ac"),
    "a former guard could not": (succession("abc", guard_waits(TERM - 1), b=9, c=9), ""),
    "the holder of the key cannot be reached": (succession("abc", leader("a"), b=9), ""),
    "no server answers": (succession("abc", FREE), ""),
    "paused": (succession("abc", config(pause=True), b=9), ""),
    "not strict": (succession("abc", config(synchronous_mode_strict=False), b=9), ""),
    "it follows another site": (succession("abc", config(standby_cluster={"port": 1}), b=9), ""),
}


@pytest.mark.parametrize("case", AWAITED)
def test_for_whom_status_says_that_the_cluster_waits(case: str) -> None:
    seen, expected = AWAITED[case]
    assert awaited_members(seen.view, seen.roster, seen.reports) == tuple(expected)


@pytest.mark.parametrize(("proved", "standbys"), [(True, ["b", "c"]), (False, [])])
def test_a_promotion_takes_a_timeline_that_none_has_taken(
    standbys: list[str], *, proved: bool
) -> None:
    """Timeline 4 was taken by a member that nobody followed."""
    view = succession("abc", note("bc", 5, timeline=4), {"history": stored([[1, 5]])}, b=9).view
    timeline, put, unchanged = promotion_record("b", view, {"b": wal(9, 2)}, Promote(proved))
    noted = {"member": "b", "timeline": 5, "standbys": standbys, "since": None}
    assert (timeline, json.loads(put[LAST_LEADER_KEY])) == (5, noted)
    assert [line[:2] for line in json.loads(put["history"])] == [[1, 5], [4, 9]]
    assert unchanged.keys() == {"leader", "sync", LAST_LEADER_KEY}


def leading(names: str, waits_for: int = 1, **flushed: int) -> LeaderState:
    """A leader whose WAL ends at 9."""
    return LeaderState(WalEnd(1, 9), waits_for, frozenset(names), flushed)


NOTES = {
    "PostgreSQL waits as sync says": ("abc", [], leading("bc", b=9, c=1), "bc", 9),
    "the position stays": ("abc", [note("bc", 5)], leading("bc", b=9, c=1), "bc", 5),
    "c is out of sync, and may still acknowledge": ("abc", [sync("b")], leading("bc"), "b", 0),
    "sync promises two copies too early": ("abc", [sync("bc")], leading("bc"), "bc", 0),
    "c has left, and b lags": ("ab", [sync("b"), note("bc", 5)], leading("b", b=4), "bc", 5),
    "c has left, and b has its commits": (
        "ab",
        [sync("b"), note("bc", 5)],
        leading("b", b=5),
        "b",
        5,
    ),
    "any member acknowledges": ("abc", [sync(""), note("b")], leading("abc", c=9, x=9), "bc", 0),
    "mode on needs no position": ("abc", [MODE_ON, sync("b")], leading("b", b=9), "b", 0),
}


@pytest.mark.parametrize("case", NOTES)
def test_what_the_leader_notes(case: str) -> None:
    members, keys, state, standbys, since = NOTES[case]
    seen = succession(members, leader("a"), *keys)
    noted = leader_note("a", seen.view, seen.roster, state)
    assert noted == ("a", 1, tuple(standbys), WalEnd(1, since) if since else None)


def test_a_leader_notes_nothing_before_sync_names_it() -> None:
    seen = succession("abc")
    assert (
        leader_note("b", seen.view, seen.roster, replace(leading("ac"), end=WalEnd(2, 9))) is None
    )


def test_the_successor_is_one_that_keeps_the_subscribers_slots() -> None:
    def step(**reports: int | WalReport) -> object:
        seen = succession("abc", **reports)
        return guard_step("b", seen.view, seen.roster, seen.reports, patient=False)

    assert step(b=9, c=wal(9, slots=1)) == step(b=9, c=wal(8, slots=1)) == HandOver("c")
    assert step(b=wal(8, slots=1), c=9) == FetchWal("c")
    assert step(b=wal(9, slots=1), c=wal(9, slots=1)) == Promote()


def test_a_leader_is_needed_while_too_few_standbys_can_witness() -> None:
    seen = succession("abcde", leader("a"), sync(""), b=9, c=9, d=9)
    assert needs_leader(seen.view, seen.roster)
    seen = succession("abc", leader("a"), sync(""), SLOTS, b=9, c=9)
    assert not needs_leader(seen.view, seen.roster)
    assert needs_leader(seen.view, seen.roster, catching_up=["c"])
