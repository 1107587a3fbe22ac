"""A writer to two sites that knows which of its rows were confirmed, without pgstead's code."""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from itertools import count, pairwise
from typing import Any

import psycopg

from pgstead.waiting import wait

LOG = logging.getLogger(__name__)


PATIENCE: dict[str, Any] = {
    "connect_timeout": 2,
    "tcp_user_timeout": 3000,
    "keepalives_idle": 1,
    "keepalives_interval": 1,
}

Rows = dict[int, float]
"""When each was confirmed, in seconds since 1970."""


@dataclass
class SiteLedger:
    """Plain psycopg clients, one for each URI, that note what is confirmed to them.

    The first two know one site each; further ones know both.
    """

    uris: list[str]
    confirmed: list[Rows]
    ended: threading.Event = field(default_factory=threading.Event)

    def write(self, uri: str, rows: Rows, ids: Iterator[int]) -> None:
        while not self.ended.wait(0.1):
            with suppress(psycopg.Error), psycopg.connect(uri, autocommit=True, **PATIENCE) as to:
                while not self.ended.wait(0.005):
                    to.execute("INSERT INTO ledger VALUES (%s)", [row := next(ids)])
                    rows[row] = time.time()

    def applications(self) -> list[Rows]:
        """Those of the first two clients together, and of each further one."""
        first, second, *others = (rows.copy() for rows in self.confirmed)
        return [first | second, *others]

    def goes_on(self) -> None:
        seen = [len(rows) for rows in self.applications()]
        wait(
            lambda: all(len(a) > b + 10 for a, b in zip(self.applications(), seen, strict=True)),
            deadline=60,
            what="more confirmed rows",
        )

    def lost(self, uri: str) -> Rows:
        confirmed = {row: at for rows in self.applications() for row, at in rows.items()}
        with psycopg.connect(uri) as session:
            there = {row for (row,) in session.execute("SELECT id FROM ledger")}
        return {row: at for row, at in confirmed.items() if row not in there}


@contextmanager
def writing_to(first: str, second: str, *both: str) -> Iterator[SiteLedger]:
    """One writer tries each site all the time: a second writer would confirm rows that get lost."""
    with psycopg.connect(first) as session:
        session.execute("DROP TABLE IF EXISTS ledger; CREATE TABLE ledger (id int PRIMARY KEY)")
    uris, ids = [first, second, *both], count()
    ledger = SiteLedger(uris, [{} for _ in uris])
    threads = [
        threading.Thread(target=ledger.write, args=(uri, rows, ids))
        for uri, rows in zip(uris, ledger.confirmed, strict=True)
    ]
    for thread in threads:
        thread.start()
    try:
        ledger.goes_on()
        yield ledger
    finally:
        ledger.ended.set()
        for thread in threads:
            thread.join()
    for rows in ledger.applications():
        gaps = sorted(round(b - a, 1) for a, b in pairwise(sorted(rows.values())))
        LOG.info("%d rows; longest gaps: %s s", len(rows), gaps[-3:])
