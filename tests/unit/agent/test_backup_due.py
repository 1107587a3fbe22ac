"""Which backup the schedule takes, and when it checks one."""

from __future__ import annotations

from dataclasses import replace
from itertools import pairwise

from hypothesis import given
from hypothesis import strategies as st

from pgstead.agent.backups.due import (
    OWED,
    FailedBackup,
    Situation,
    Turn,
    backup_due,
    check_due,
    expiry_due,
    next_turn,
    retry_pause,
    was_restored,
)
from pgstead.agent.backups.timelines import TakenBackup, Timeline

HOUR, DAY = 3600, 86400
START = 1_800_000_000


def taken(kind: str, end: float, *, damaged: bool = False) -> TakenBackup:
    return TakenBackup(str(end), kind, end, end, 1, 1, 1, 1, damaged=damaged)


def after(seconds: float) -> Situation:
    """That long after the first backup, with the default settings."""
    return Situation(START + seconds, (taken("full", START),), 7 * DAY, DAY, 7 * DAY)


def simulated(days: int, *, owed: str = "", damaged: bool = False) -> list[TakenBackup]:
    """The backups of a schedule that looks every five minutes."""
    found: list[TakenBackup] = []
    for now in range(START, START + days * DAY, 300):
        seen = Situation(now, found, 7 * DAY, DAY, owed=owed, repeats=len(found) if owed else 0)
        if due := backup_due(seen):
            found.append(taken(due[0], now, damaged=damaged))
    return found


def test_backups_follow_the_stack_file_also_with_a_damaged_page() -> None:
    for damaged in (False, True):
        kinds = [one.kind for one in simulated(15, damaged=damaged)]
        assert kinds == [*["full", *["incr"] * 6] * 2, "full"]


def test_a_backup_that_is_owed_comes_at_once_but_never_without_end() -> None:
    for owed in OWED:
        kind = "full" if owed == "gap" else "incr"
        assert backup_due(replace(after(1), owed=owed)) == (kind, owed)
        ends = [one.end for one in simulated(10, owed=owed)]
        assert len(ends) < 25
        assert max(later - one for one, later in pairwise(ends)) <= DAY


@given(st.integers(1, 10_000), st.floats(0, DAY), st.sampled_from(["full", "incr"]))
def test_a_failed_backup_is_tried_again_after_a_growing_pause(
    count: int, took: float, kind: str
) -> None:
    failed = FailedBackup(START + 10, "no", kind, took, count)
    pause = retry_pause(failed)
    assert 30 <= pause <= retry_pause(replace(failed, count=count + 1)) <= 6 * HOUR
    assert backup_due(replace(after(9 + pause), failed=failed, owed="gap")) is None
    assert backup_due(replace(after(11 + pause), failed=failed)) == (kind, "retry")


def test_tries_that_take_long_become_rare() -> None:
    pauses = [retry_pause(FailedBackup(0, "no", took=60, count=count)) for count in range(1, 8)]
    assert pauses == [30, 60, 120, 240, 480, 600, 600]


def test_a_check_comes_after_the_first_backup_and_then_as_the_file_says() -> None:
    assert check_due(after(1))
    assert not check_due(replace(after(1), verify=0))
    assert not check_due(replace(after(1), taken=()))
    assert not check_due(replace(after(1), owed="restore", repeats=1))
    assert not check_due(replace(after(HOUR), checked=START + 1))
    assert check_due(replace(after(HOUR), checked=START + HOUR - 7 * DAY))


def test_a_failed_check_is_repeated_in_a_day_or_with_the_next_full_backup() -> None:
    failed = replace(after(HOUR), checked=START + 1, check_ok=False, incremental=7 * DAY)
    assert not check_due(failed)
    assert check_due(replace(failed, now=START + DAY + 1))
    assert check_due(replace(failed, taken=(*failed.taken, taken("full", START + 60))))


def test_a_check_without_a_result_is_repeated_in_an_hour() -> None:
    assert not check_due(replace(after(HOUR), check_began=START + 60))
    assert check_due(replace(after(2 * HOUR), check_began=START + 60))


def test_a_failed_expiry_is_tried_again_and_asks_for_no_backup() -> None:
    failed = FailedBackup(START + 10, "no", "expiry")
    assert not expiry_due(after(HOUR))
    assert not expiry_due(replace(after(11), failed_expiry=failed))
    assert expiry_due(replace(after(HOUR), failed_expiry=failed))
    assert backup_due(replace(after(HOUR), failed_expiry=failed)) is None


def test_each_standby_has_one_turn_at_a_check_and_then_the_leader() -> None:
    def following(turn: Turn, now: float, answered: float | None = None) -> Turn:
        return next_turn(turn, ["b", "c"], answered, now, patience=300)

    first = following(Turn(), START)
    assert first.member == "b"
    assert following(first, START + 299, answered=START - DAY) == first
    assert following(first, START + 300).member == "c"
    at_work = replace(first, seen=START + DAY)
    assert following(at_work, START + DAY + 30) == at_work
    second = following(first, START + 60, answered=first.asked)
    assert second.member == "c"
    assert following(second, START + 90, answered=second.asked).member == ""
    assert next_turn(Turn(), [], None, START, 300).member == ""


def test_a_restore_asks_for_a_backup_and_a_failover_does_not() -> None:
    newest = replace(taken("full", START), timeline=2)
    assert not was_restored(newest, [Timeline(2, 0, abandons=True), Timeline(3, 0)])
    assert was_restored(newest, [Timeline(3, 0, abandons=True), Timeline(4, 0)])
