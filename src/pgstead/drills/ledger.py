"""The raw facts of one round, for `judge`.

All times are seconds of `time.monotonic` on the computer that runs the drill.
"""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime
from enum import StrEnum


class Work(StrEnum):
    """What a client does. The local ones run on the host that led at first, and stay with it."""

    WRITE = "write"
    READ = "read"
    WATCH = "watch"
    LOCAL_WRITE = "local-write"
    LOCAL_READ = "local-read"


@dataclass(frozen=True, slots=True)
class Attempt:
    """One statement, or one failed connection.

    `row` is the id that a writer sent; None for other clients, and if nothing was sent. `error` is
    empty if it was acknowledged. `said` is the server's answer: its own address for writers, and
    for watchers the timeline on which it accepts writes, or nothing for a standby.
    """

    row: int | None
    sent: float
    ended: float
    error: str = ""
    said: str = ""

    @property
    def acknowledged(self) -> bool:
        """Whether the server confirmed it."""
        return not self.error


@dataclass(frozen=True, slots=True)
class Log:
    """All attempts of one client, in order; a watcher has the name of its machine."""

    client: str
    work: Work
    attempts: tuple[Attempt, ...]


@dataclass(frozen=True, slots=True)
class Course:
    """What happened when in a round; None if it did not happen.

    `called` is when the drill began to break something, `struck` when that took effect; `damage`
    says what was broken. The repair began at `repairing`, and ended at `restored`.
    """

    called: float
    struck: float
    damage: str
    restored: float | None = None
    whole: float | None = None
    repairing: float | None = None


@dataclass(frozen=True, slots=True)
class Heard:
    """Something that was done by others, e.g. by a sentinel."""

    at: float
    text: str


class Action(StrEnum):
    """What a step is: a fault begins, ends or is not possible now; or a state was seen."""

    INJECTED = "injected"
    LIFTED = "lifted"
    SKIPPED = "skipped"
    SEEN = "seen"


@dataclass(frozen=True, slots=True)
class Step:
    """One event in a round of several faults. `name` is that of the fault, or of the state."""

    at: float
    action: Action
    name: str
    machine: str
    text: str


@dataclass(frozen=True, slots=True)
class Ledger:
    """One round. `problem` says what went wrong, if anything.

    Clients wrote from `began` to `ended`; `started` is the date and time of `began`. `unaided`
    means that all writers recovered before the drill repaired anything.
    """

    fault: str
    number: int
    started: datetime
    began: float
    ended: float
    course: Course
    logs: tuple[Log, ...]
    heard: tuple[Heard, ...] = ()
    unaided: bool = True
    problem: str = ""
    steps: tuple[Step, ...] = ()

    def of(self, work: Work) -> tuple[Log, ...]:
        return tuple(log for log in self.logs if log.work is work)
