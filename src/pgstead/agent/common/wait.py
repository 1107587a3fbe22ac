"""Waits for a condition, or for answers, with a deadline."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from typing import TypeVar

_Item = TypeVar("_Item")
_Answer = TypeVar("_Answer")


def attempts(seconds: float, pause: float = 0.1) -> Iterator[None]:
    """Yield at once, and then after each pause until the time is over."""
    deadline = time.monotonic() + seconds
    yield
    while time.monotonic() < deadline:
        time.sleep(pause)
        yield


def wait_until(condition: Callable[[], object], seconds: float, pause: float = 0.1) -> bool:
    """Whether the condition comes true in time."""
    return any(condition() for _ in attempts(seconds, pause))


def wait_for_zero(left: Callable[[], int], seconds: float, pause: float = 0.1) -> bool:
    """Wait until nothing is `left`; False once it has not become less for so many seconds."""
    least = left()
    while least > 0:
        counts = (left() for _ in attempts(seconds, pause))
        before, least = least, next((count for count in counts if count < least), least)
        if least == before:
            return False
    return True


def in_time(asked: Mapping[_Item, Callable[[], _Answer]], seconds: float) -> dict[_Item, _Answer]:
    """The answers of all, asked side by side. Those that take longer than allowed are left out."""
    answers: dict[_Item, _Answer] = {}

    def ask(name: _Item) -> None:
        answers[name] = asked[name]()

    # Daemon threads: those of an executor would keep the process from ending.
    threads = [threading.Thread(target=ask, args=(name,), daemon=True) for name in asked]
    for thread in threads:
        thread.start()
    end = time.monotonic() + seconds
    for thread in threads:
        thread.join(max(0.0, end - time.monotonic()))
    return dict(answers)


def ask_all(
    ask: Callable[[_Item], _Answer], items: Sequence[_Item], seconds: float
) -> list[_Answer | Exception]:
    """Each answer, or the error that came instead: a `TimeoutError` for one that hangs."""

    def answer(item: _Item) -> _Answer | Exception:
        try:
            return ask(item)
        except Exception as error:  # noqa: BLE001 - the other answers still count
            return error

    asked = {number: partial(answer, item) for number, item in enumerate(items)}
    answers, late = in_time(asked, seconds), TimeoutError(f"no answer within {seconds:g} s")
    return [answers.get(number, late) for number in asked]
