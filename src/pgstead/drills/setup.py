"""The setup of a round: clients, a table, a way to poll the cluster, a way to stop."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterable
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass
from datetime import datetime

from pgstead.drills.cluster import DrilledCluster
from pgstead.drills.ledger import Work
from pgstead.drills.table import Table
from pgstead.drills.workload import Load
from pgstead.errors import Interrupted
from pgstead.waiting import wait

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

    table: Table
    start: Callable[[], Load]
    look: Callable[[], DrilledCluster]
    trouble: Callable[[], str]
    tell: Callable[[str], None]
    stop: Stop
    step: Callable[[], AbstractContextManager[None]] = nullcontext
    heard: Callable[[datetime], Iterable[tuple[datetime, str]]] = lambda _: ()
    patience: float = 300.0
    start_for: Callable[[DrilledCluster, str], Load] | None = None

    def await_steady(self, load: Load, seconds: float, deadline: float, *works: Work) -> None:
        """Wait until all these clients have been steady for so many seconds. Raises `NotReady`."""
        wait(
            lambda: all(load.steady(work, seconds) for work in works),
            deadline=deadline,
            what=f"all clients to {' and '.join(works)} without a gap",
            error=lambda: "; ".join(filter(None, map(load.halting, works))),
            sleep=self.stop.pause,
        )
