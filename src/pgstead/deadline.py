"""One deadline for all the questions of a command that only reads, such as `status`.

A question runs in a thread of its own, and nobody waits for it beyond its deadline, whatever it
hangs in. Questions that it asks in turn inherit the deadline. Programs and PostgreSQL sessions
are ended when it passes; everything else ends by its own timeout, or with the process.

    with within(SECONDS):
        disks, roles = Question(read_disks), Question(read_roles)
        print(disks.answer_or("unknown"), roles.answer_or("unknown"))

Never change anything under a deadline: the change may be abandoned halfway.
"""

from __future__ import annotations

import atexit
import contextvars
import math
import os
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import Future
from concurrent.futures import wait as wait_for
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import overload

from pgstead.computer import is_linux
from pgstead.errors import NoAnswer

SECONDS = 11.0
"""For all questions. With `GRACE` and the start of the process, a command answers within 15 s."""

GRACE = 2.0
"""Seconds after the deadline in which the answers are put together."""

_MARGIN = 0.25
"""A question ends so much earlier than the one that asked it, which can then use the rest."""

_TICK = 0.2
"""Seconds between two looks at the clock. Python also notices a signal only then, if the kernel
has given it to another thread."""

_SLOWEST = 0.25
"""The clock never runs slower than this, so a deadline passes under any load."""


class Expired(BaseException):
    """Ends work whose deadline has passed.

    It is no `Exception`: code that skips a server which fails must not skip one that hangs, or the
    result would look complete.
    """


class _Clock:
    """Counts seconds, but more slowly while this computer is overloaded.

    An answer is then late because of us, and a healthy server would be reported as hanging.
    """

    def __init__(self) -> None:
        self._guard = threading.Lock()
        self._read_at, self._seconds = time.monotonic(), 0.0
        self._speed, self._measured_at = 1.0, -math.inf

    def now(self) -> float:
        with self._guard:
            moment = time.monotonic()
            if moment - self._measured_at >= _TICK / 2:
                self._speed, self._measured_at = _speed(), moment
            self._seconds += (moment - self._read_at) * self._speed
            self._read_at = moment
            return self._seconds


def _speed() -> float:
    """1, unless more than two threads want each processor at this moment."""
    with suppress(OSError):
        return max(_SLOWEST, min(1.0, 2 * (os.cpu_count() or 1) / max(1, _runnable())))
    return 1.0


def _runnable() -> float:
    """Linux's load averages also count processes that wait for a hanging disk (proc_loadavg(5))."""
    if is_linux():
        return int(Path("/proc/loadavg").read_bytes().split()[3].partition(b"/")[0])
    return os.getloadavg()[0]


now = _Clock().now
"""The time in which deadlines are measured, in seconds."""


@dataclass(slots=True)
class _Deadline:
    end: float
    stretch: int


_current = contextvars.ContextVar[_Deadline | None]("deadline", default=None)
_leftovers: set[Callable[[], None]] = set()
_exiting = threading.Event()


def left() -> float:
    """Seconds until the deadline; infinite without one."""
    deadline = _current.get()
    if deadline is None or math.isinf(deadline.end):
        return math.inf
    return 0.0 if _exiting.is_set() else max(0.0, deadline.end - now())


def real_seconds(seconds: float) -> float:
    """How long so many seconds of a deadline last at the present load, for another's timeout."""
    return seconds / _speed()


def stretch() -> int:
    """The factor for the timeout of each login and request, where servers may be slow."""
    return deadline.stretch if (deadline := _current.get()) else 1


def is_set() -> bool:
    """Whether the caller has a deadline."""
    return math.isfinite(left())


def check() -> None:
    """Raise `Expired` if the deadline has passed."""
    if not left():
        raise Expired


def renew(seconds: float) -> None:
    """Give the current work at least so many seconds from now on, since it makes progress."""
    if (deadline := _current.get()) is not None:
        deadline.end = max(deadline.end, now() + seconds)


@contextmanager
def within(seconds: float = math.inf, *, share: float = 1.0, stretched: int = 0) -> Iterator[None]:
    """Set a deadline: after so many `seconds`, or that `share` of the time left if it is less.

    A share leaves time for the steps that follow. `stretched` replaces the caller's `stretch()`.
    """
    is_outermost = not is_set()
    token = _current.set(_Deadline(now() + min(seconds, share * left()), stretched or stretch()))
    try:
        yield
    except Expired:
        if is_outermost:
            raise NoAnswer("there was no answer in time") from None
        raise
    finally:
        _current.reset(token)


class Question[T]:
    """Calls `ask` in a thread, under the caller's deadline or an earlier one as for `within`."""

    def __init__(self, ask: Callable[[], T], seconds: float = math.inf, share: float = 1.0) -> None:
        self._deadline = _Deadline(now() + min(seconds, share * left() - _MARGIN), stretch())
        self._future: Future[T] = Future()
        self._is_late = False
        # A daemon: the threads of an executor would keep the process from ending.
        threading.Thread(target=self._ask, args=(ask,), name="question", daemon=True).start()

    def _ask(self, ask: Callable[[], T]) -> None:
        _current.set(self._deadline)
        try:
            self._future.set_result(ask())
        except BaseException as error:  # noqa: BLE001 - whoever takes the answer gets it
            self._future.set_exception(error)

    def is_answered(self, grace: float = _MARGIN) -> bool:
        """Wait for the answer, but no longer than `grace` after the question's deadline.

        One that was late stays so: whoever went on without it relies on its being reported.
        """
        while not self._future.done() and (rest := self._deadline.end + grace - now()) > 0:
            wait_for([self._future], min(rest, _TICK))
        if not self._future.done() or isinstance(self._future.exception(), Expired):
            self._is_late = True
        return not self._is_late

    @overload
    def answer_or(self, late: T) -> T: ...

    @overload
    def answer_or[D](self, late: D) -> T | D: ...

    def answer_or(self, late: object) -> object:
        """The answer, or `late` if there is none in time. Raises what `ask` has raised."""
        return self._future.result() if self.is_answered() else late

    def answer(self, grace: float = _MARGIN) -> T:
        """The answer. Raises `Expired` if there is none in time, or what `ask` has raised."""
        if not self.is_answered(grace):
            raise Expired
        return self._future.result()

    def abandon(self) -> None:
        """Let its deadline pass now, so that it asks nothing further."""
        self._deadline.end = now()

    def is_done_within(self, seconds: float) -> bool:
        """Whether it ends that soon; if not, it goes on."""
        end = now() + seconds
        while not self._future.done() and (rest := min(end, self._deadline.end) - now()) > 0:
            wait_for([self._future], min(rest, _TICK))
        return self._future.done()


def answers[K, T, D](
    asked: Mapping[K, Callable[[], T]], late: D, seconds: float = math.inf
) -> dict[K, T | D]:
    """All answers, asked side by side, with `late` for each that does not come in time."""
    questions = {name: Question(ask, seconds) for name, ask in asked.items()}
    return {name: question.answer_or(late) for name, question in questions.items()}


def in_time[T](work: Callable[[], T], error: Callable[[], NoAnswer]) -> T:
    """The result of `work`, under the caller's deadline or else one of `SECONDS`.

    Raises that `error` if `work` hangs outside of its questions. The caller's thread only waits, so
    Ctrl-C has nothing to clean up in it.
    """
    try:
        return Question(work, math.inf if is_set() else SECONDS).answer(GRACE)
    except Expired:
        raise error() from None


def inheriting[K, T](function: Callable[[K], T]) -> Callable[[K], T]:
    """The function with the caller's deadline, for the threads of an executor."""
    context = contextvars.copy_context()
    return lambda value: context.copy().run(function, value)


@contextmanager
def ended_at_exit(end: Callable[[], None]) -> Iterator[None]:
    """Call `end` if the process exits during the context, so that no program is left behind."""
    _leftovers.add(end)
    try:
        yield
    finally:
        _leftovers.discard(end)


@atexit.register
def end_leftovers() -> None:
    """Let all deadlines pass, and end the programs of open questions: the process is exiting."""
    _exiting.set()
    for end in _leftovers.copy():
        end()
