"""Measures when a new stack accepts its first write, while it is still being created."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from pgstead.agent.postgres.pgoptions import pgoptions, pin_newer
from pgstead.clusters.postgres.provider import KIND as POSTGRES
from pgstead.connection import Connection
from pgstead.engine.apply import Progress
from pgstead.engine.plan import Action, Change
from pgstead.errors import PgsteadError
from pgstead.waiting import wait

SECONDS = 120.0
"""Seconds until a stack that was just created must accept a write."""

PAUSE = 0.02
"""Seconds between two attempts."""

WRITE = "SELECT pg_logical_emit_message(true, 'pgstead', 'accepts writes')"
"""Writes and commits a WAL record, but leaves nothing in any table."""


class FirstWrite:
    """Tries to write, like a user of the stack, until it succeeds.

    Seconds are counted from `began`, by `time.monotonic`.
    """

    def __init__(self, connection: Connection, began: float) -> None:
        self._uri = connection.uri(with_password=True)
        self._began = began
        self._stop = threading.Event()
        self._why = "nothing was tried yet"
        self._thread = threading.Thread(target=self._watch, name="first-write", daemon=True)
        self.seconds: float | None = None

    @contextmanager
    def trying(self) -> Iterator[None]:
        """Stop trying at the end of the block."""
        try:
            yield
        finally:
            self._stop.set()

    def begin(self) -> None:
        """Start trying, unless it has started; does not wait."""
        if not self._thread.is_alive() and self.seconds is None:
            self._thread.start()

    def wait(self) -> float:
        """Wait for the write; gives its time in seconds. Raises `NotReady`."""
        self.begin()
        return wait(
            lambda: self.seconds,
            deadline=SECONDS,
            what="the first write",
            error=lambda: self._why,
        )

    def _watch(self) -> None:
        while not self._stop.is_set() and not self._try():
            self._stop.wait(PAUSE)

    def _try(self) -> bool:
        import psycopg  # noqa: PLC0415 - nothing else on the way here needs it

        try:
            with psycopg.connect(
                self._uri, autocommit=True, connect_timeout=3, options=pgoptions()
            ) as connection:
                connection.execute(pin_newer(connection.info.server_version // 10_000) + WRITE)
        except psycopg.Error as error:
            self._why = str(error).strip()
            return False
        self.seconds = time.monotonic() - self._began
        return True


@dataclass(frozen=True)
class Witness:
    """Passes on an apply's progress, and starts trying to write once there are roles and databases.

    Earlier attempts would only slow down the apply. `roles_changed` is called as soon as roles may
    have other passwords.
    """

    progress: Progress
    first: FirstWrite | None
    roles_changed: Callable[[], None] = lambda: None

    def change_started(self, change: Change) -> None:
        self.progress.change_started(change)

    def step_started(self, change: Change, title: str) -> None:
        self.progress.step_started(change, title)

    def change_ended(self, change: Change, error: PgsteadError | None) -> None:
        if change.kind == POSTGRES:
            self.roles_changed()
        if self.first and error is None and is_awaited(change):
            self.first.begin()
        self.progress.change_ended(change, error)

    def stopping(self) -> None:
        self.progress.stopping()


def is_awaited(change: Change) -> bool:
    """Whether a PostgreSQL accepts its first write after this change."""
    return change.kind == POSTGRES and change.action is Action.CREATE
