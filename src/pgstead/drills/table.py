"""The table that a drill writes to, created for each round and dropped after it."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass

from pgstead.drills.wire import Failed, Patience, Rows, connect
from pgstead.waiting import pause, wait

SCHEMA = "pgstead_drill"
"""A database's owner can always create a schema; `public` may be gone, or somebody else's."""

TABLE = f"{SCHEMA}.writes"
DROP = f"DROP SCHEMA IF EXISTS {SCHEMA} CASCADE"

SECONDS = 10.0
"""For a connection, and for an answer."""

DEADLINE = 60.0
"""Seconds until the primary must have answered."""


@dataclass(frozen=True, slots=True)
class Table:
    """The table, reached by the primary's endpoint: libpq URIs of one host each.

    It has no unique index, which would hide duplicate rows.
    """

    primary: Sequence[str]
    sleep: Callable[[float], None] = pause

    def make(self) -> None:
        """Create it, empty, in place of one left by an interrupted drill. Raises `NotReady`."""
        self._answer(f"{DROP}; CREATE SCHEMA {SCHEMA}; CREATE TABLE {TABLE} (id bigint NOT NULL)")

    def rows(self) -> list[int]:
        """All ids in it, duplicates included. Raises `NotReady`."""
        return [int(row[0] or 0) for row in self._answer(f"SELECT id FROM {TABLE}")]  # noqa: S608 - a constant

    def drop(self) -> None:
        """Drop it if the primary answers; otherwise the next drill does."""
        with suppress(Failed):
            self._ask(DROP)

    def _answer(self, statement: str) -> Rows:
        said: list[str] = []

        def attempt() -> Rows | None:
            try:
                return self._ask(statement)
            except Failed as error:
                said[:] = [error.message]
                return None

        return wait(
            attempt,
            deadline=DEADLINE,
            what="the primary to answer",
            error=lambda: said[0],
            sleep=self.sleep,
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
