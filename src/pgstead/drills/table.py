"""The tables that a drill writes to, created for each round and dropped after it."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass
from functools import partial

from pgstead.drills.wire import Failed, Patience, Rows, connect
from pgstead.waiting import pause, wait

SCHEMA = "pgstead_drill"
"""A database's owner can always create a schema; `public` may be gone, or somebody else's."""

TABLE = f"{SCHEMA}.writes"
FILLER = f"{SCHEMA}.filler"
"""For bulk writes, whose rows are not counted."""

DROP = f"DROP SCHEMA IF EXISTS {SCHEMA} CASCADE"

_PUBLICATIONS = """
SELECT pubname FROM pg_catalog.pg_publication WHERE puballtables AND pubname !~ '^pgstead_' AND
  pg_catalog.current_database() IN (SELECT database FROM pg_catalog.pg_replication_slots)"""

SECONDS = 10.0
"""For a connection, and for an answer."""

DEADLINE = 60.0
"""Seconds until the primary must have answered."""

_ROW_OVERHEAD = 60
"""About so many bytes of WAL are written for a row besides its content."""

_BULK = 4_000_000
"""Bytes of WAL for one statement, so that it is answered in time."""


@dataclass(frozen=True, slots=True)
class Table:
    """The table, reached by the primary's endpoint: libpq URIs of one host each.

    It has no unique index, which would hide duplicate rows.
    """

    primary: Sequence[str]
    sleep: Callable[[float], None] = pause

    def make(self) -> None:
        """Create it, empty, in place of one left by an interrupted drill. Raises `NotReady`."""
        self._answer(
            f"{DROP}; CREATE SCHEMA {SCHEMA}; CREATE TABLE {TABLE} (id bigint NOT NULL);"
            f" CREATE TABLE {FILLER} (content text)"
        )

    def publications(self) -> list[str]:
        """Those that would send it to a subscriber, which lacks it. Raises `NotReady`."""
        return [str(name) for (name,) in self._answer(_PUBLICATIONS)]

    def fill(self, size: int, *, row_bytes: int = 1000, deadline: float = DEADLINE) -> None:
        """Commit about `size` bytes of WAL. Raises `NotReady`."""
        for written in range(0, size, _BULK):
            count = min(size - written, _BULK) // (row_bytes + _ROW_OVERHEAD)
            rows = f"SELECT repeat('x', {row_bytes}) FROM generate_series(1, {count})"  # noqa: S608
            self._answer(f"INSERT INTO {FILLER} {rows}", deadline)

    def truncate_filler(self, *, deadline: float = DEADLINE) -> None:
        """A standby replays this only when no reader uses the filler. Raises `NotReady`."""
        self._answer(f"TRUNCATE {FILLER}", deadline)

    def rows(self) -> list[int]:
        """All ids in it, duplicates included. Raises `NotReady`."""
        return [int(row[0] or 0) for row in self._answer(f"SELECT id FROM {TABLE}")]  # noqa: S608 - a constant

    def drop(self) -> None:
        """Drop it if the primary answers; otherwise the next drill does."""
        with suppress(Failed):
            self._ask(DROP)

    def _answer(self, statement: str, deadline: float = DEADLINE) -> Rows:
        ask, what = partial(self._ask, statement), "the primary to answer"
        return wait(
            ask, deadline=deadline, what=what, sleep=self.sleep, despite=Failed, may_be_empty=True
        )

    def _ask(self, statement: str) -> Rows:
        """The answer of the first host that accepts a connection."""
        why = Failed("there is no host to connect to")
        for uri in self.primary:
            try:
                wire = connect(uri, Patience(SECONDS))
            except Failed as error:
                why = error
                continue
            with closing(wire):
                return wire.rows(statement)
        raise why
