"""Which backup the schedule takes, and when it checks one."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from datetime import datetime
from itertools import pairwise
from zoneinfo import ZoneInfo

import pytest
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
    next_backup,
    next_turn,
    retry_pause,
    was_restored,
)
from pgstead.agent.backups.time_of_day import TimeOfDay
from pgstead.agent.backups.timelines import TakenBackup, Timeline
from pgstead.spec.time_zones import rule_of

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


# -- with a time of day

BERLIN = ZoneInfo("Europe/Berlin")
NIGHT = TimeOfDay(2 * HOUR + 1800, rule_of("Europe/Berlin"))


def moment(text: str) -> float:
    return datetime.fromisoformat(text).replace(tzinfo=BERLIN).timestamp()


def timed(
    begin: str, days: int, *, down: Callable[[str], bool] = lambda _: False, **periods: float
) -> list[str]:
    """The day, time and kind of all work, which takes 20 minutes. No look is made while `down`."""
    seen = replace(Situation(0, (), 7 * DAY, DAY, 7 * DAY, time_of_day=NIGHT), **periods)
    done, now = [], moment(begin)
    while now < moment(begin) + days * DAY:
        seen, clock = replace(seen, now=now), f"{datetime.fromtimestamp(now, BERLIN):%d %H:%M}"
        due = backup_due(seen)
        if down(clock) or not (due or check_due(seen)):
            now += 600
            continue
        now += 1200
        done.append(f"{clock} {due[0] if due else 'test'}")
        if due:
            seen = replace(seen, taken=(*seen.taken, taken(due[0], now)))
        else:
            seen = replace(seen, checked=now)
    return done


def test_the_first_backup_and_test_come_at_once_and_all_others_at_their_time() -> None:
    done = timed("2027-01-04 14:00", 22)
    assert done[:2] == ["04 14:00 full", "04 14:20 test"]
    assert done[2:] == [
        f"{day:02} {work}"
        for day in range(5, 27)
        for work in (("02:30 full", "02:50 test") if day % 7 == 4 else ("02:30 incr",))
    ]


def test_each_night_has_one_backup_when_the_clocks_change() -> None:
    assert timed("2027-03-26 14:00", 3)[2:] == ["27 02:30 incr", "28 03:30 incr", "29 02:30 incr"]
    assert timed("2027-10-29 14:00", 3)[2:] == ["30 02:30 incr", "31 02:30 incr", "01 02:30 incr"]


def test_after_a_missed_window_only_an_incremental_backup_comes_in_the_daytime() -> None:
    done = timed("2027-01-04 14:00", 8, down=lambda clock: "11 00:00" <= clock < "11 10:00")
    assert done[-4:] == ["10 02:30 incr", "11 10:00 incr", "12 02:30 full", "12 02:50 test"]


def test_a_machine_that_is_off_every_night_still_has_full_backups_and_tests() -> None:
    done = timed("2027-01-04 14:00", 10, down=lambda clock: not "09:00" <= clock[3:] < "18:00")
    assert done[-3:] == ["13 09:00 full", "13 09:20 test", "14 13:20 incr"]


def test_a_period_below_a_day_begins_anew_each_night() -> None:
    done = timed("2027-01-04 14:00", 3, incremental=12 * HOUR, verify=0)
    assert [one[3:8] for one in done[2:]] == ["14:40", "02:30", "14:50", "02:30"]


def test_a_full_backup_that_keeps_failing_is_not_tried_in_the_daytime() -> None:
    seen = replace(after(0), taken=(taken("full", moment("2027-01-04 02:50")),), time_of_day=NIGHT)

    def retry(at: str) -> tuple[str, str] | None:
        failed = FailedBackup(moment(at) - HOUR, "no room", "full")
        return backup_due(replace(seen, now=moment(at), failed=failed))

    assert retry("2027-01-11 04:00") == ("full", "schedule")
    assert retry("2027-01-11 11:00") == ("incr", "retry")
    assert retry("2027-01-06 11:00") == ("full", "retry")  # somebody has asked for it


@given(st.integers(0, 400 * DAY), st.integers(0, 9 * DAY), st.sampled_from([NIGHT, None]))
def test_what_is_announced_is_due_then_and_not_before(
    shift: int, age: int, time_of_day: TimeOfDay | None
) -> None:
    last = START + shift
    backups = (taken("full", last - age), taken("incr", last))
    seen = Situation(last + 1, backups, 7 * DAY, DAY, time_of_day=time_of_day)
    kind, at = next_backup(seen)
    assert backup_due(replace(seen, now=at)) == (kind, "schedule")
    assert at == seen.now or backup_due(replace(seen, now=at - 1)) is None
    assert at < last + 1.2 * DAY, "the alert comes after two days"


@pytest.mark.parametrize(
    "name", ["UTC", "Europe/Dublin", "America/Santiago", "Asia/Kathmandu", "Australia/Lord_Howe"]
)
def test_a_rule_gives_the_times_of_the_time_zone_database(name: str) -> None:
    for day in range(365):
        now = START + day * DAY
        opens = TimeOfDay(5 * HOUR, rule_of(name)).next_window(now, 1, now)
        assert f"{datetime.fromtimestamp(opens, ZoneInfo(name)):%H:%M}" == "05:00"
