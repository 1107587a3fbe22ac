"""Many pooled clients that cost little: each is a thread that sleeps between its writes."""

from __future__ import annotations

import itertools
import resource
import threading
import time
from collections import defaultdict
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any

import psycopg

from pgstead.waiting import wait

TABLE = "CREATE TABLE writes (id bigint PRIMARY KEY)"
"""What each database needs."""

BUSY, BUSY_PAUSE = 4, 0.02
"""So many clients write a row every so many seconds; the others are mostly idle."""

RETRY = 0.1
DEADLINE = 300.0
LOGINS_AT_ONCE = 4

_ids = itertools.count()


@dataclass
class Noticed:
    """What the clients noticed during some time.

    A wait lasts from a client's first attempt at a write until one is confirmed, in seconds.
    `outage` is the longest wait of a busy client, and `longest_wait` that of any client.
    """

    outage: float = 0.0
    longest_wait: float = 0.0
    errors: list[str] = field(default_factory=list)


@dataclass
class Client:
    """It reconnects after an error. `last_began` is the start of its last confirmed write."""

    dsn: str
    is_busy: bool
    connection: psycopg.Connection[Any] | None = None
    confirmed: list[int] = field(default_factory=list)
    waiting_since: float | None = None
    last_began: float = 0.0

    def connect(self) -> psycopg.Connection[Any]:
        if self.connection is None:
            self.connection = psycopg.connect(self.dsn, autocommit=True, prepare_threshold=None)
        return self.connection

    def close(self) -> None:
        if self.connection is not None:
            self.connection.close()
        self.connection = None

    def write(self) -> None:
        """Each attempt has a new row, since a failed one may have been committed."""
        row = next(_ids)
        self.connect().execute(f"INSERT INTO writes VALUES ({row})")
        self.confirmed.append(row)


class Crowd:
    """`count` clients, spread evenly over the `dsns`. The idle ones write every `pause` seconds."""

    def __init__(self, dsns: Sequence[str], count: int, pause: float) -> None:
        self.clients = [Client(dsns[number % len(dsns)], number < BUSY) for number in range(count)]
        self._pause, self._noticed = pause, Noticed()
        self._is_writing = False
        self._ended, self._lock = threading.Event(), threading.Lock()

    @contextmanager
    def connected(self) -> Iterator[None]:
        """All have logged in. They write only in `writing`."""
        hard = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
        resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
        threads = [
            threading.Thread(target=self._run, args=(client, number), daemon=True)
            for number, client in enumerate(self.clients)
        ]
        with ThreadPoolExecutor(LOGINS_AT_ONCE) as pool:
            list(pool.map(Client.connect, self.clients))
        try:
            for thread in threads:
                thread.start()
            yield
        finally:
            self._ended.set()
        for thread in threads:
            thread.join()

    @contextmanager
    def writing(self, warm_up: float) -> Iterator[Noticed]:
        """The block begins after so many seconds of writes.

        The result is complete after the block, once all that it held up has been written.
        """
        self._is_writing = True
        try:
            time.sleep(warm_up)
            self._await_writes()
            noticed = self._noticed = Noticed()
            yield noticed
            self._await_writes()
        finally:
            self._is_writing, self._noticed = False, Noticed()

    def lost_rows(self) -> int:
        """How many confirmed rows are missing. Each database is read by one of its own logins."""
        confirmed: dict[str, set[int]] = defaultdict(set)
        for client in self.clients:
            confirmed[client.dsn].update(client.confirmed)
        for dsn, rows in confirmed.items():
            with psycopg.connect(dsn, autocommit=True) as connection:
                rows.difference_update(row for (row,) in connection.execute("TABLE writes"))
        return sum(map(len, confirmed.values()))

    def _await_writes(self) -> None:
        """Until each busy client has begun and completed a write, and no earlier one is pending."""
        now = time.monotonic()

        def is_done(client: Client) -> bool:
            return (
                client.last_began > now if client.is_busy else (client.waiting_since or now) >= now
            )

        wait(
            lambda: all(map(is_done, self.clients)),
            deadline=DEADLINE,
            what="every client's write to be confirmed",
            error=lambda: "\n".join(self._noticed.errors[-3:]),
            interval=(0.2, 0.5),
        )

    def _run(self, client: Client, number: int) -> None:
        pause = BUSY_PAUSE if client.is_busy else self._pause
        # Steps of the golden ratio spread the writes evenly, also those of one database.
        delay = pause * (number * 0.6180339887 % 1)
        while not self._ended.wait(delay):
            if self._is_writing:
                self._write(client)
            delay = pause
        client.close()

    def _write(self, client: Client) -> None:
        began = client.waiting_since = time.monotonic()
        while not self._ended.is_set():
            try:
                client.write()
                break
            except psycopg.Error as error:
                self._noticed.errors.append(" ".join(str(error).split()))
                client.close()
                self._ended.wait(RETRY)
        with self._lock:
            noticed, waited = self._noticed, time.monotonic() - began
            noticed.longest_wait = max(noticed.longest_wait, waited)
            noticed.outage = max(noticed.outage, waited * client.is_busy)
        client.waiting_since, client.last_began = None, began
