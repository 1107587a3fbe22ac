"""Measures write latency and write outages, by writing.

Each write is a message in the WAL (`pg_logical_emit_message`): it is confirmed like any other
commit, and leaves no table and no row behind.
"""

from __future__ import annotations

import itertools
import threading
from collections.abc import Callable, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path

from pgstead.connection import Target
from pgstead.console.record import Record
from pgstead.drills.wire import Failed, Patience, Wire, connect
from pgstead.errors import PgsteadError
from pgstead.operations.connect.endpoints import connections
from pgstead.operations.session import open_session

EVERY = 0.25
"""Seconds between two writes."""

AGAIN = 0.1
"""Seconds until a write that failed is tried again."""

REOPEN = 5.0
"""Seconds until the stack file is read again where nothing answers: addresses may have changed."""

PATIENCE = Patience(2.0)
WRITE = "SELECT pg_catalog.pg_logical_emit_message(true, 'pgstead', '')"


class Probe:
    """Writes to a stack's primary, through its load balancer, until it is ended."""

    def __init__(self, file: Path, record: Record) -> None:
        self._file, self._record = file, record
        self.error = ""
        """Why the stack cannot be written to; empty if only its servers would know."""
        self._ended = threading.Event()
        self._thread = threading.Thread(target=self._run, name="probe", daemon=True)

    def start(self) -> None:
        self._thread.start()

    def end(self) -> None:
        self._ended.set()
        self._thread.join()

    def _run(self) -> None:
        while not self._ended.is_set():
            try:
                addresses = _addresses(self._file)
                self.error = ""
                self._write_to(addresses)
            except PgsteadError as error:
                self.error = error.message
                self._ended.wait(REOPEN)

    def _write_to(self, addresses: Sequence[str]) -> None:
        """Write until the stack does not answer for long."""
        uris, wire = itertools.cycle(addresses), None
        with suppress(Failed):  # the first connection is no part of the first write
            wire = connect(next(uris), PATIENCE)
        began = confirmed = datetime.now(UTC)
        while not self._ended.is_set():
            wire = self._write(wire, lambda: connect(next(uris), PATIENCE), began)
            now = datetime.now(UTC)
            if wire:
                self._ended.wait(EVERY)
                began = confirmed = datetime.now(UTC)
            elif (now - confirmed).total_seconds() > REOPEN:
                return
            else:
                self._ended.wait(AGAIN)
        if wire:
            wire.close()

    def _write(self, wire: Wire | None, again: Callable[[], Wire], began: datetime) -> Wire | None:
        """Write once; gives the connection if that was confirmed."""
        try:
            wire = wire or again()
            wire.rows(WRITE)
        except Failed as error:
            if wire:
                wire.close()
            self._record.cannot_write(began, error.message)
            return None
        self._record.wrote(began, datetime.now(UTC))
        return wire


def _addresses(file: Path) -> Sequence[str]:
    """A URI for each host. Raises `PgsteadError` if the stack is not up."""
    with open_session(file) as session:
        session.use_running()
        return connections(session)[Target.PRIMARY].each_host()
