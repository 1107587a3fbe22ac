"""Wait for a condition, with a deadline or while the work gets on, instead of sleeping."""

from __future__ import annotations

import contextvars
import itertools
import math
import threading
import time
from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field, replace

from pgstead.agent.common.progress import Amount, Progress
from pgstead.errors import Interrupted, NotReady, PgsteadError

SHORTEST = 0.02
LONGEST = 0.25

AGAIN = "run the same command again to continue"
"""The hint of a wait that has ended. A session adds what has to happen first."""

interruption = threading.Event()
"""Set when the user wants the work to stop: every wait of this process ends at its next pause."""


WORDS_AFTER, WORDS_EVERY = 3.0, 10.0
"""Seconds after which a wait first asks for the reason, and between such questions: the answer
may need a log on another machine."""


@dataclass
class Wait:
    """A wait in progress, for those who show it (`under_way`).

    `what` fits after "waiting for"; `reason` is the last known one, in words. Times are those
    of `time.monotonic`; `thread` is the one that waits. `work` is shown in place of `what`.
    One that `is_urgent` is shown sooner, since the user may want to step in before it ends.
    One that `is_count` is shown together with a long wait inside it.
    """

    what: str
    deadline: float
    reason: str = ""
    began: float = field(default_factory=time.monotonic)
    thread: int = field(default_factory=threading.get_ident)
    work: str = ""
    is_urgent: bool = False
    is_count: bool = False

    @property
    def waited(self) -> float:
        return time.monotonic() - self.began

    @property
    def left(self) -> float:
        """Seconds that it may still take."""
        return max(0.0, self.deadline - self.waited)


_waits: dict[int, Wait] = {}
_numbers = itertools.count()


def under_way() -> tuple[Wait, ...]:
    """The waits of this process, the oldest first; of nested ones, only the outer one."""
    threads: dict[int, Wait] = {}
    for _, one in sorted(_waits.copy().items()):
        outer = threads.setdefault(one.thread, one)
        if outer is not one and outer.is_count and one.waited >= WORDS_AFTER:
            inner = ": ".join(filter(None, (one.what, one.reason)))
            reason = f"{outer.reason}; now waiting for {inner}"
            both = replace(outer, reason=reason, is_count=False)
            threads[one.thread] = both if outer.reason else one
    return tuple(one for one in threads.values() if one.what)


@contextmanager
def waiting_for(what: str, deadline: float) -> Iterator[Wait]:
    """Show a wait that does not use `wait`, such as one for a server's answer."""
    number, one = next(_numbers), Wait(what, deadline)
    _waits[number] = one
    try:
        yield one
    finally:
        del _waits[number]


@contextmanager
def counting[T](what: str, items: Collection[T]) -> Iterator[Iterator[T]]:
    """Work through items, with no limit for the whole, and show how many are done.

    Between two of them it raises `Interrupted` once the user wants the work to stop.
    """

    def each(shown: Wait) -> Iterator[T]:
        for done, item in enumerate(items):
            if len(items) > 1:
                shown.reason = f"{done} of {len(items)} are done"
                pause(0)
            yield item

    with waiting_for(what, math.inf) as shown:
        shown.is_count = True
        yield each(shown)


@contextmanager
def in_background() -> Iterator[None]:
    """Hide this thread's waits; a thread that waits for it shows its own."""
    with waiting_for("", math.inf):
        yield


_work = contextvars.ContextVar("work", default="")


@contextmanager
def working(title: str) -> Iterator[None]:
    """Name the work that commands on machines do meanwhile, as a step's title does."""
    token = _work.set(title)
    try:
        yield
    finally:
        _work.reset(token)


@contextmanager
def waiting_for_command(machine: str, deadline: float) -> Iterator[None]:
    """Show the wait for a command on a machine: by its work, or else as a question to the machine.

    It takes no command line, whose programs would tell a user nothing.
    """
    with waiting_for(f"{machine} to answer", deadline) as shown:
        shown.work = _work.get()
        yield


_must_finish: contextvars.ContextVar[Callable[[], bool]] = contextvars.ContextVar(
    "must_finish", default=bool
)


@contextmanager
def uninterrupted(must_finish: Callable[[], bool]) -> Iterator[None]:
    """Ctrl-C ends no wait in here while the work `must_finish`."""
    token = _must_finish.set(must_finish)
    try:
        yield
    finally:
        _must_finish.reset(token)


def pause(seconds: float) -> None:
    """Sleep. Raises `Interrupted` once the user wants the work to stop."""
    if _must_finish.get()():
        time.sleep(seconds)
    elif interruption.wait(seconds):
        raise Interrupted("stopped; what was done is recorded", hint=AGAIN)


def rest_after(question_seconds: float) -> float:
    """Seconds until a machine is asked again: a slow one needs its processor for the work."""
    return min(4 * question_seconds, 120.0)


def wait[T](
    ready: Callable[[], T | None],
    *,
    deadline: float,
    what: str,
    error: Callable[[], str | None] = lambda: None,
    successes: int = 1,
    interval: tuple[float, float] = (SHORTEST, LONGEST),
    clock: Callable[[], float] = time.monotonic,
    sleep: Callable[[float], None] = pause,
    progress: Callable[[], Iterable[Amount]] = tuple,
    despite: type[PgsteadError] | tuple[()] = (),
    hint: str = AGAIN,
    may_be_empty: bool = False,
) -> T:
    """Ask `ready` until it gives something, `successes` times in a row; the first ask is at once.

    Args:
        ready: Gives the result. None, False, 0 and anything empty mean "not yet", as in an `if`.
        deadline: Seconds from now, or from the last `progress`.
        what: What is waited for, in words that fit after "waited for".
        error: The last reason, in words, for the message when the deadline passes.
        successes: How many results in a row it takes.
        interval: The first and the longest pause between two asks, in seconds.
        clock: Gives the time in seconds.
        sleep: Lets time pass.
        progress: How far the work is, if it grows with the data. It is asked every few seconds,
            and shown with the time left. If it raises a `PgsteadError`, that is no progress.
        despite: An error of `ready` that means "not yet". Its message is the last reason.
        hint: What the user can do when the deadline passes.
        may_be_empty: Only None means "not yet", as for a query that may find no rows.

    Raises:
        NotReady: The deadline passed; the message says what was waited for, how long, and
            the last reason.
        Interrupted: The user wants the work to stop.
    """
    started = clock()
    seconds, longest = interval
    in_a_row, asks_at, work = 0, WORDS_AFTER, Progress(started)
    failure = ""
    with waiting_for(what, deadline) as shown:
        while True:
            try:
                result = ready()
            except despite as failed:
                result, failure = None, failed.message
            is_ready = result is not None if may_be_empty else bool(result)
            in_a_row = in_a_row + 1 if is_ready else 0
            if result is not None and in_a_row >= successes:
                return result
            now = clock()
            is_due = now - started >= asks_at
            if is_due or now - work.moved >= deadline:
                with suppress(PgsteadError):
                    amounts = list(progress())
                    work.note(clock(), amounts)
            if now - work.moved >= deadline:
                reason = "; ".join(filter(None, (work.text, error() or failure)))
                raise _late(what, now - work.moved, reason, hint, has_moved=work.moved > started)
            if is_due:
                is_moving = work.moved >= now
                # Work that gets on is about to get more time, so it shows no limit.
                shown.deadline = math.inf if is_moving else work.moved - started + deadline
                with suppress(PgsteadError):
                    reason = "" if is_moving and work.text else error() or failure
                    shown.reason = "; ".join(filter(None, (work.text, reason)))
                # Growth shows only between two readings, which must fit in before the deadline.
                rest = min(rest_after(clock() - now), deadline / 3)
                asks_at = clock() - started + max(rest, WORDS_EVERY)
            sleep(min(seconds, max(work.moved + deadline - now, 0.0)))
            seconds = min(seconds * 1.5, longest)


def latest[T](
    look: Callable[[], T],
    enough: Callable[[T], bool],
    *,
    deadline: float,
    interval: tuple[float, float],
    what: str = "a better answer",
) -> T:
    """What `look` gives as soon as that is `enough`, or what it gave last within `deadline`.

    It looks once at least; `what` and times are as those of `wait`. Raises `Interrupted`, as that
    does.
    """
    seen: list[T] = []

    def ready() -> bool:
        seen[:] = [look()]
        return enough(seen[0])

    try:
        wait(ready, deadline=deadline, what=what, interval=interval)
    except NotReady:
        if not seen:  # the first look's own
            raise
    return seen[0]


def _late(what: str, waited: float, reason: str, hint: str, *, has_moved: bool) -> NotReady:
    why = f": {reason}" if reason else ""
    ending = "no progress for" if has_moved else "timed out after"
    return NotReady(f"{ending} {waited:.1f} s waiting for {what}{why}", hint=hint)
