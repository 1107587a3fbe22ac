"""A writer to two sites that knows which of its rows were confirmed, without pgstead's code."""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from itertools import count, pairwise

import psycopg

from pgstead.waiting import wait

LOG = logging.getLogger(__name__)


@dataclass
class SiteLedger:
    """A plain psycopg client that writes to whichever site lets it, and notes what is confirmed."""

    uris: list[str]
    confirmed: list[tuple[int, float]] = field(default_factory=list)
    ended: threading.Event = field(default_factory=threading.Event)

    def write(self, uri: str, ids: Iterator[int]) -> None:
        while not self.ended.wait(0.1):
            with (
                suppress(psycopg.Error),
                psycopg.connect(uri, autocommit=True, connect_timeout=2) as session,
            ):
                while not self.ended.wait(0.005):
                    session.execute("INSERT INTO ledger VALUES (%s)", [row := next(ids)])
                    self.confirmed.append((row, time.monotonic()))

    def goes_on(self) -> None:
        seen = len(self.confirmed)
        wait(lambda: len(self.confirmed) > seen + 10, deadline=60, what="more confirmed rows")

    def lost(self, uri: str) -> set[int]:
        confirmed = {row for row, _ in self.confirmed}
        with psycopg.connect(uri) as session:
            return confirmed - {row for (row,) in session.execute("SELECT id FROM ledger")}


@contextmanager
def writing_to(first: str, second: str) -> Iterator[SiteLedger]:
    """One writer tries each site all the time: a second writer would confirm rows that get lost."""
    with psycopg.connect(first) as session:
        session.execute("DROP TABLE IF EXISTS ledger; CREATE TABLE ledger (id int PRIMARY KEY)")
    ledger, ids = SiteLedger([first, second]), count()
    threads = [threading.Thread(target=ledger.write, args=(uri, ids)) for uri in ledger.uris]
    for thread in threads:
        thread.start()
    try:
        ledger.goes_on()
        yield ledger
    finally:
        ledger.ended.set()
        for thread in threads:
            thread.join()
    gaps = sorted(b - a for (_, a), (_, b) in pairwise(ledger.confirmed))
    LOG.info("%d rows; longest gaps: %s", len(ledger.confirmed), gaps[-3:])
