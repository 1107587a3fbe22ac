"""A pool that renews its connections, and never repeats a query."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import count

import psycopg
from psycopg_pool import ConnectionPool

from support.members import eventually
from support.strict_clients import DEADLINE, REST


@contextmanager
def renewing(dsn: str) -> Iterator[list[str]]:
    """It only reads, while the block runs. Gives its errors."""
    errors: list[str] = []
    answered: list[int] = []
    ending = threading.Event()

    def read() -> None:
        for number in count():
            try:
                with pool.connection(DEADLINE) as connection:
                    connection.execute("SELECT 1", prepare=False)
                answered.append(number)
            except psycopg.Error as error:
                errors.append(" ".join(str(error).split()))
            if ending.wait(REST):
                return

    with ConnectionPool(dsn, kwargs={"autocommit": True}, max_lifetime=2, open=False) as pool:
        pool.wait(DEADLINE)
        reader = threading.Thread(target=read, daemon=True)
        reader.start()
        try:
            yield errors
            enough = len(answered) + 2 * pool.min_size  # it takes its connections in turn
            eventually(lambda: len(answered) > enough, DEADLINE, seen=lambda: errors)
        finally:
            ending.set()
            reader.join(DEADLINE)
