"""The result of a round: made by `judge`, summarised by `series`, shown by `report`."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime

from pgstead.drills.ledger import Heard, Step, Work

STEP = 0.1
"""Seconds of each count in a `Pulse`."""

Span = tuple[float, float]
"""From and to, in seconds since the drill began to break something."""


@dataclass(frozen=True, slots=True)
class ClientVerdict:
    """What a round cost one client.

    `longest_gap` is the longest time in seconds between two acknowledgements since the fault began;
    `outages` are the gaps that are long enough to count. `errors` are messages and how often each
    came.
    """

    client: str
    work: Work
    acknowledged: int
    longest_gap: float
    outages: tuple[Span, ...]
    errors: tuple[tuple[str, int], ...]

    @property
    def outage(self) -> float:
        """The longest outage in seconds, 0 if there was none."""
        return max((end - begin for begin, end in self.outages), default=0.0)


@dataclass(frozen=True, slots=True)
class RowsVerdict:
    """What happened to the rows; the tuples are ids, in order.

    `lost` rows were acknowledged, but are missing. `ghosts` were not acknowledged, but are there.
    `duplicates` are there more than once.
    """

    acknowledged: int
    found: int
    lost: tuple[int, ...]
    ghosts: tuple[int, ...]
    duplicates: tuple[int, ...]


@dataclass(frozen=True, slots=True)
class Promotion:
    """A member that accepts writes from then on; `at` is counted like a `Span`."""

    at: float
    machine: str
    timeline: int


@dataclass(frozen=True, slots=True)
class Pulse:
    """Acknowledgements of all clients in each `STEP`; `begin` is counted like a `Span`."""

    begin: float
    writes: tuple[int, ...]
    reads: tuple[int, ...]


@dataclass(frozen=True, slots=True)
class OldLeader:
    """What the clients on the host of a leader that was replaced got from it, as a primary.

    `acknowledged` counts the writer's rows. `reads_for` is the seconds from the fault to the last
    read that it answered before the repair. `stale_reads` were sent after the new leader had
    confirmed a write, and still answered.
    """

    acknowledged: int
    reads_for: float
    stale_reads: int


@dataclass(frozen=True, slots=True)
class Verdict:
    """The result of one round. Seconds count from when the drill began to break something.

    `rows` is None if they could not be read. `whole` is when the cluster was healthy again, None if
    it did not get healthy. `timelines` is empty if no member could be watched. `turns` is how often
    a write was acknowledged by another server than the one before. `old_leader` is None unless
    clients stayed with a leader that was replaced. `steps` are those of a round with several
    faults, and `seed` repeats a round of the random drill.
    """

    fault: str
    number: int
    started: datetime
    damage: str
    struck: float
    restored: float | None
    whole: float | None
    unaided: bool
    clients: tuple[ClientVerdict, ...]
    rows: RowsVerdict | None
    promotions: tuple[Promotion, ...]
    timelines: tuple[int, ...]
    turns: int
    heard: tuple[Heard, ...]
    pulse: Pulse
    problem: str
    old_leader: OldLeader | None = None
    steps: tuple[Step, ...] = ()
    seed: int | None = None

    @property
    def write_outage(self) -> float:
        """The longest outage of any writer, in seconds."""
        return self._longest(Work.WRITE)

    @property
    def read_outage(self) -> float | None:
        """The longest outage of any reader, in seconds; None if nobody read."""
        return self._longest(Work.READ) if any(c.work is Work.READ for c in self.clients) else None

    @property
    def timeline_changes(self) -> int | None:
        """How many new timelines began; None if that is unknown."""
        return len(self.timelines) - 1 if self.timelines else None

    @property
    def rivals(self) -> bool:
        """Whether two servers accepted writes at the same time: more turns than promotions.

        Among several faults, a member may lead too briefly to be watched. Its timeline counts.
        """
        if not self.timelines:
            return False
        begun = self.timelines[-1] - self.timelines[0] if self.steps else 0
        return self.turns > max(len(self.promotions), begun)

    @property
    def sound(self) -> bool:
        """Whether no row was lost or duplicated, only one server led, and the cluster recovered."""
        kept = self.rows is not None and not self.rows.lost and not self.rows.duplicates
        return kept and not self.rivals and not self.problem

    def _longest(self, work: Work) -> float:
        return max((c.outage for c in self.clients if c.work is work), default=0.0)
