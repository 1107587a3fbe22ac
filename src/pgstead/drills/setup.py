"""The setup of a round: clients, a table, a way to poll the cluster, a way to stop."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterable
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass
from datetime import datetime
from typing import Protocol

from pgstead.drills.cluster import DrilledCluster
from pgstead.drills.ledger import Log, Work
from pgstead.errors import Interrupted

AFTER = "`pgstead status` shows whether all is well; you can run the drill again"


class Stop:
    """Whether the user pressed Ctrl-C: it ends a round's waits, but not breaking or repairing."""

    def __init__(self) -> None:
        self._event = threading.Event()

    def set(self) -> None:
        """End the next pause, and all after it."""
        self._event.set()

    def pause(self, seconds: float) -> None:
        """Let time pass. Raises `Interrupted`."""
        if self._event.wait(seconds):
            raise Interrupted("stopped; what was broken is repaired", hint=AFTER)


class Clients(Protocol):
    """The clients of a round; see `workload.Load`."""

    @property
    def began(self) -> float:
        """When they were started."""

    def forget(self) -> None:
        """Have `steady` count from now."""

    def steady(self, work: Work, seconds: float) -> bool:
        """Whether all clients of this kind have been steady for so many seconds."""

    def halting(self, work: Work) -> str:
        """Which of them are stuck, and their last errors; empty if none is."""

    def end(self) -> float:
        """End all clients; gives the time after which nothing more was sent."""

    def logs(self) -> tuple[Log, ...]:
        """The logs of all clients."""


class Rows(Protocol):
    """The table that the clients write to; see `table.Table`."""

    def make(self) -> None:
        """Create it, empty. Raises `NotReady`."""

    def rows(self) -> list[int]:
        """All ids in it, duplicates included. Raises `NotReady`."""

    def fill(self, size: int, *, row_bytes: int = ..., deadline: float = ...) -> None:
        """Commit about `size` bytes of WAL, in a table beside it. Raises `NotReady`."""

    def truncate_filler(self, *, deadline: float = ...) -> None:
        """Empty that table. Raises `NotReady`."""

    def drop(self) -> None:
        """Drop it, if that is possible at once."""


@dataclass(frozen=True)
class DrillSetup:
    """What a round works with.

    `start` starts the clients. `look` waits until the cluster is healthy and describes it, or
    raises `NotReady`. `trouble` says what is wrong with it, if anything. `tell` reports what the
    drill does. `step` keeps sentinels still while the drill breaks or repairs
    something. `heard` gives what sentinels and agents did since a time. `patience` is how many
    seconds to wait for writes to continue, and then for the cluster to be healthy. `start_for`
    replaces `start` where the clients depend on the leader and on the fault's name.
    """

    table: Rows
    start: Callable[[], Clients]
    look: Callable[[], DrilledCluster]
    trouble: Callable[[], str]
    tell: Callable[[str], None]
    stop: Stop
    step: Callable[[], AbstractContextManager[None]] = nullcontext
    heard: Callable[[datetime], Iterable[tuple[datetime, str]]] = lambda _: ()
    patience: float = 300.0
    start_for: Callable[[DrilledCluster, str], Clients] | None = None
