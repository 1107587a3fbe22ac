"""What wakes a sentinel up before its pause is over."""

from __future__ import annotations

import threading
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager
from typing import Any, cast

import pytest

from pgstead.errors import Interrupted
from pgstead.operations.availability.sentinel import ReconnectingPlatform
from pgstead.platforms.base import ReportsPower
from pgstead.sentinel.loop import Bell, _woken
from pgstead.waiting import interruption

LONG = 60.0
"""Seconds that no test lasts."""


class Teller:
    """ReportsPower of a change as soon as it is listened to; `over` once nobody listens."""

    over = False

    @contextmanager
    def watch(self, machines: Collection[str], changed: Callable[[], None]) -> Iterator[None]:
        assert set(machines) == {"m-1", "m-2"}
        changed()
        yield
        self.over = True


def test_a_bell_ends_a_pause_and_only_one() -> None:
    bell = Bell()
    bell.ring()
    bell.pause(LONG)
    rung_again = threading.Event()
    threading.Timer(0.05, lambda: (rung_again.set(), bell.ring())).start()
    bell.pause(LONG)
    assert rung_again.is_set()


def test_a_pause_ends_when_the_user_wants_it() -> None:
    bell = Bell()
    bell.ring()
    interruption.set()
    try:
        with pytest.raises(Interrupted):
            bell.pause(LONG)
    finally:
        interruption.clear()


@pytest.mark.parametrize("wrapped", [False, True])
def test_a_platform_that_tells_of_changes_rings(*, wrapped: bool) -> None:
    teller, bell = Teller(), Bell()
    platform: Any = ReconnectingPlatform(lambda: cast("Any", teller)) if wrapped else teller
    with _woken(bell, platform, ["m-1", "m-2"]):
        bell.pause(LONG)
        assert not teller.over
    assert teller.over


@pytest.mark.parametrize("wrapped", [False, True])
def test_one_that_does_not_is_asked_as_before(*, wrapped: bool) -> None:
    silent: Any = object()
    assert not isinstance(silent, ReportsPower)
    platform: Any = ReconnectingPlatform(lambda: silent) if wrapped else silent
    with _woken(Bell(), platform, ["m-1"]):
        pass
