from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import dataclass, field

import pytest

from pgstead.agent.common.progress import Amount, progress_text
from pgstead.errors import ClientError, NotReady
from pgstead.waiting import counting, under_way, wait, waiting_for


@dataclass
class Time:
    """Time that passes only when somebody sleeps."""

    now: float = 0.0
    pauses: list[float] = field(default_factory=list)

    def clock(self) -> float:
        return self.now

    def sleep(self, seconds: float) -> None:
        self.pauses.append(seconds)
        self.now += seconds


def test_what_is_ready_is_given_at_once() -> None:
    time = Time()
    assert wait(lambda: 7, deadline=1, what="it", clock=time.clock, sleep=time.sleep) == 7
    assert time.pauses == []


def test_pauses_grow_up_to_the_longest_and_end_at_the_deadline() -> None:
    time = Time()
    with pytest.raises(NotReady):
        wait(lambda: None, deadline=1, what="it", clock=time.clock, sleep=time.sleep)
    assert time.pauses[0] == 0.02
    assert max(time.pauses) == 0.25
    assert time.now == pytest.approx(1)


def test_the_error_says_what_for_how_long_and_why() -> None:
    time = Time()
    with pytest.raises(NotReady, match=r"after 3\.0 s waiting for the moon: it is cloudy"):
        wait(
            lambda: None,
            deadline=3,
            what="the moon",
            error=lambda: "it is cloudy",
            clock=time.clock,
            sleep=time.sleep,
        )


def test_successes_have_to_come_in_a_row() -> None:
    time = Time()
    answers = iter([1, 2, None, 3, 4, 5])
    found = wait(
        lambda: next(answers),
        deadline=9,
        what="it",
        successes=3,
        clock=time.clock,
        sleep=time.sleep,
    )
    assert found == 5


@pytest.mark.parametrize("nothing", [False, 0, "", [], {}])
@pytest.mark.parametrize("may_be_empty", [False, True])
def test_an_empty_answer_ends_a_wait_only_on_request(
    nothing: object, *, may_be_empty: bool
) -> None:
    time = Time()
    answers = iter([None, nothing, 7])
    answer = wait(
        lambda: next(answers),
        deadline=1,
        what="it",
        clock=time.clock,
        sleep=time.sleep,
        may_be_empty=may_be_empty,
    )
    assert answer == (nothing if may_be_empty else 7)


GB = 1 << 30


def wait_for_copy(time: Time, copied: Callable[[float], float]) -> list[str]:
    """Wait for 1000 GB with a patience of a minute; gives what was shown meanwhile."""
    shown: list[str] = []

    def is_copied() -> bool:
        shown.append(under_way()[0].reason)
        return copied(time.now) >= 1000

    wait(
        is_copied,
        deadline=60,
        what="db2",
        error=lambda: "its log is empty",
        interval=(1, 1),
        clock=time.clock,
        sleep=time.sleep,
        progress=lambda: [Amount("copying", int(copied(time.now) * GB), 1000 * GB)],
    )
    return shown


def test_work_that_gets_on_outlasts_the_deadline_and_shows_the_time_left() -> None:
    time = Time()
    shown = wait_for_copy(time, lambda now: now)
    assert time.now == 1000
    assert "copying: 403 GB of 1000 GB, about 10 minutes left" in shown


def test_work_that_stalls_ends_the_wait() -> None:
    time = Time()
    stalled = "no progress for 60.0 s waiting for db2: copying: 203 GB of 1000 GB.*its log is empty"
    with pytest.raises(NotReady, match=stalled):
        wait_for_copy(time, lambda now: min(now, 203))
    assert time.now == 263


def test_a_copy_may_begin_again_but_not_for_ever() -> None:
    time = Time()
    wait_for_copy(time, lambda now: now if now < 900 else now - 900)
    assert time.now == 1900
    with pytest.raises(NotReady, match=r"no progress for 60.0 s .* copying \(attempt 4\)"):
        wait_for_copy(Time(), lambda now: now % 300)


def test_progress_that_cannot_be_read_is_none() -> None:
    def unreadable() -> list[Amount]:
        raise ClientError("no answer")

    time = Time()
    with pytest.raises(NotReady, match=r"timed out after 60.0 s"):
        wait(bool, deadline=60, what="it", clock=time.clock, sleep=time.sleep, progress=unreadable)


def test_progress_is_put_into_words_as_far_as_it_is_known() -> None:
    assert progress_text(GB, 4 * GB, GB / 3600) == "1 GB of 4 GB, about 3 hours left"
    assert progress_text(GB, 4 * GB) == "1 GB of 4 GB"
    assert progress_text(5 * GB, 4 * GB, 1) == progress_text(5 * GB) == "5 GB"


def test_an_expected_error_is_the_reason_and_any_other_ends_the_wait() -> None:
    def refused() -> None:
        raise ClientError("it refuses")

    time = Time()
    with pytest.raises(NotReady, match="waiting for it: it refuses") as late:
        wait(
            refused,
            deadline=1,
            what="it",
            clock=time.clock,
            sleep=time.sleep,
            despite=ClientError,
            hint="start it",
        )
    assert late.value.hint == "start it"
    with pytest.raises(ClientError):
        wait(refused, deadline=1, what="it", despite=NotReady)


def test_a_slow_machine_is_asked_rarely_for_progress_but_always_at_the_deadline() -> None:
    time, asked = Time(), []

    def progress() -> list[Amount]:
        asked.append(round(time.now))
        time.now += 20
        return []

    with pytest.raises(NotReady):
        wait(
            lambda: None,
            deadline=250,
            what="it",
            progress=progress,
            clock=time.clock,
            sleep=time.sleep,
        )
    assert asked == [3, 103, 203, 250]


def test_slow_questions_leave_time_to_see_work_that_gets_on() -> None:
    """Like `ServerWork`, it reads nothing at first, and needs two readings to see growth."""
    time, readings = Time(), []

    def progress() -> list[Amount]:
        if time.now > 10:
            readings.append(time.now)
        time.now += 15
        return [Amount("written", len(readings))] if len(readings) > 1 else []

    assert wait(
        lambda: time.now > 300,
        deadline=60,
        what="it",
        progress=progress,
        clock=time.clock,
        sleep=time.sleep,
    )


def test_a_count_of_one_is_not_silent() -> None:
    with counting("the only table", "a"):
        assert "the only table" in [one.what for one in under_way()]
        with waiting_for("its lock", 60) as inner:
            inner.began -= 10
            assert inner in under_way()


def test_a_count_has_no_limit_and_shows_a_long_wait_inside_it() -> None:
    def shown() -> tuple[str, float]:
        (one,) = (one for one in under_way() if one.what == "the letters")
        return one.reason, one.left

    with counting("the letters", "abc") as letters:
        assert [next(letters), next(letters)] == ["a", "b"]
        with waiting_for("b", 60) as inner:
            assert shown() == ("1 of 3 are done", math.inf)
            inner.began, inner.reason = inner.began - 10, "a lock"
            assert shown() == ("1 of 3 are done; now waiting for b: a lock", math.inf)
