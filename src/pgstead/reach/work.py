"""Wait for work on a machine's folder that grows with the data, for as long as it gets on."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Sequence
from functools import partial

from pgstead import agent
from pgstead.agent.common.progress import Amount
from pgstead.agent.postgres.work import Work
from pgstead.deadline import Question
from pgstead.errors import PlatformError
from pgstead.reach.base import Finished, Reach
from pgstead.waiting import WORDS_AFTER, in_background, wait

PATIENCE = 600.0
"""Seconds without progress after which a command is given up."""

LONGEST = 24 * 24 * 3600.0
"""Every command on a machine has a time limit; this one is not meant to be reached.

A longer one would not fit into the 31 bits of milliseconds that poll(2) takes.
"""

ANSWER_SECONDS = 15.0
"""For one reading: a machine that hangs must not hold up the wait."""

DELETING, WRITING = "deleting", "writing to disk"


def read_work(reach: Reach, folder: str, *, of_others: bool = False) -> Work:
    """See `agent.postgres.work.measure`. Raises `PlatformError`."""
    whose = "others" if of_others else "server"
    argv = agent.command("postgres/work.py", f"{folder}/.", whose)
    done = Question(partial(reach.run, argv), ANSWER_SECONDS).answer_or(
        Finished(1, "", "no answer")
    )
    try:
        return Work(*json.loads(done.stdout))
    except ValueError:
        raise PlatformError(f"the work on {folder} cannot be read: {done.stderr.strip()}") from None


def read_crash_recovery(reach: Reach, folder: str) -> str:
    """See `agent.postgres.work.crash_recovery`. Raises `PlatformError`."""
    argv = agent.command("postgres/work.py", f"{folder}/.", "recovery")
    return reach.run(argv, timeout=ANSWER_SECONDS).stdout.strip()


class Counters:
    """Turns readings into the amounts since the first reading of the same `key`."""

    def __init__(self) -> None:
        self._first: dict[object, int] = {}
        self._least: dict[object, int] = {}

    def first(self, key: object, reading: int) -> int:
        return self._first.setdefault(key, reading)

    def growth(self, key: object, reading: int) -> int:
        return max(reading - self.first(key, reading), 0)

    def countdown(self, key: object, left: int) -> tuple[int, int]:
        """What is done, and of how much. Only less than ever before counts."""
        first = self.first(key, left)
        self._least[key] = min(self._least.get(key, left), left)
        return first - self._least[key], first


def call_patiently[T](
    call: Callable[[], T], progress: Callable[[], Iterable[Amount]], *, what: str, patience: float
) -> T:
    """The result of a call that blocks. Raises `NotReady` once it makes no progress."""
    question = Question(in_background()(call), LONGEST)
    if not question.is_done_within(min(WORDS_AFTER, patience)):
        is_done = partial(question.is_done_within, 0.2)
        wait(is_done, deadline=patience, what=what, interval=(0, 0), progress=progress)
    return question.answer()


def run_patiently(
    reach: Reach, argv: Sequence[str], folder: str, *, what: str, stage: str = ""
) -> Finished:
    """Run a command that has `folder` among its words, while it computes or its disk works.

    With the `stage` `DELETING` or `WRITING`, it shows the bytes that are left. Raises `NotReady`.
    """
    counters = Counters()

    def progress() -> Iterable[Amount]:
        work = read_work(reach, folder, of_others=True)
        yield Amount("processor", work.ticks, is_shown=False)
        if work.disk:
            yield Amount("disk", work.disk, is_shown=False)
        if stage:
            left = work.size if stage == DELETING else work.dirty
            yield Amount(stage, *counters.countdown(stage, left))

    run = partial(reach.run, argv, timeout=LONGEST)
    return call_patiently(run, progress, what=what, patience=PATIENCE)
