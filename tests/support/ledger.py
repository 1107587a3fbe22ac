"""A writer that knows which of its rows were acknowledged: a client of the drill's own kind."""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from datetime import datetime
from itertools import groupby

from pgstead.drills.judge import gaps, rows
from pgstead.drills.ledger import Attempt, Work
from pgstead.drills.table import Table
from pgstead.drills.workload import Client, Style, numbering
from pgstead.waiting import wait

WRITER = Style("ledger", Work.WRITE, connect_timeout=3.0, pause=0.02)


@dataclass
class Ledger:
    """Inserts one row after the other through `dsn`, and keeps what became of each.

    `undone` are the rows that a restore took back.
    """

    dsn: str
    style: Style = WRITER
    undone: frozenset[int] = frozenset()
    client: Client = field(init=False)

    def __post_init__(self) -> None:
        self.client = Client(self.style, [self.dsn], numbering())

    @property
    def _attempts(self) -> tuple[Attempt, ...]:
        return self.client.log().attempts

    @property
    def acknowledged(self) -> list[int]:
        """The ids that were acknowledged."""
        return [each.row for each in self._attempts if each.acknowledged and each.row is not None]

    @property
    def errors(self) -> list[str]:
        """What the writer was told instead."""
        return [each.error for each in self._attempts if each.error]

    @property
    def longest_gap(self) -> float:
        """The longest time in seconds between two acknowledged rows."""
        return self.longest_gap_since(self._attempts[0].sent)

    def longest_gap_since(self, moment: float) -> float:
        """The longest of the gaps that ended after a moment of `time.monotonic`."""
        until = max(each.ended for each in self._attempts if each.acknowledged)
        spans = gaps(self._attempts, moment, until)
        return max(end - begin for begin, end in spans)

    @property
    def interruptions(self) -> int:
        """How often writes failed; failures in a row count once."""
        return sum(failed for failed, _ in groupby(bool(each.error) for each in self._attempts))

    def goes_on(self, seconds: float = 120, *, rows: int = 1) -> None:
        """Wait until that many rows that are sent from now on are acknowledged."""
        seen = len(self.acknowledged) + rows  # one more may be on its way
        wait(
            lambda: len(self.acknowledged) > seen,
            deadline=seconds,
            what="another acknowledged row",
            error=lambda: "".join(self.errors[-1:]),
        )

    def lost(self) -> tuple[int, ...]:
        """Acknowledged rows that are not there, although no restore took them back."""
        missing = rows([self.client.log()], Table([self.dsn]).rows()).lost
        return tuple(row for row in missing if row not in self.undone)

    def expect_restore(self, moment: datetime, began: float) -> None:
        """After a restore to that moment: exactly the rows from then until its outage are gone.

        `began` is when the command started, by `time.monotonic`. The server must have this
        computer's clock. A row that was on its way at the moment may be there or not.
        """
        target = moment.timestamp() - time.time() + time.monotonic()
        outage = min(each.ended for each in self._attempts if each.error and each.ended > began)
        span = [each for each in self._attempts if each.row and target < each.ended <= outage]
        later = {each.row for each in span if each.sent > target}
        assert later, "no row was written after the moment"
        assert not later.intersection(Table([self.dsn]).rows())
        self.undone |= {each.row for each in span}
        assert not self.lost()


@contextmanager
def writing(dsn: str, style: Style = WRITER) -> Iterator[Ledger]:
    """A ledger that is written while the block runs; at its end no row may be lost."""
    Table([dsn]).make()
    ledger = Ledger(dsn, style)
    ledger.client.start()
    try:
        yield ledger
    finally:
        ledger.client.end()
        ledger.client.join()
    assert ledger.acknowledged
    assert not ledger.lost()
