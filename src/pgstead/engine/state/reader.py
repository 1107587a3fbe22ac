"""Reads an SQLite state without SQLAlchemy, whose import takes longer than a look at a cluster."""

from __future__ import annotations

import json
import sqlite3
import threading
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any, cast

from pgstead.engine.resource import Recorded
from pgstead.engine.state.home import Home
from pgstead.engine.state.url import sqlite_file

if TYPE_CHECKING:
    from pgstead.engine.state.store import State

SCHEMA = 3
"""The version of `engine.state.tables` that these queries are written for."""


def read_state(url: str, stack: str) -> State:
    """As `open_state` without `create`, which takes over for all but a sound, current file."""
    path = sqlite_file(url)
    if path is not None:
        with suppress(sqlite3.Error, ValueError):
            return cast("State", StateReader(url, path, stack))
    return _opened(url, stack)


def _opened(url: str, stack: str) -> State:
    from pgstead.engine.state.store import open_state  # noqa: PLC0415 - what this module avoids

    return open_state(url, stack, create=False)


class StateReader:
    """Answers what every command asks of a `State`, and passes everything else on to one.

    That includes a query that fails: `State` puts errors into words.
    """

    def __init__(self, url: str, path: Path, stack: str) -> None:
        self.path, self.stack, self._url = path, stack, url
        self._guard = threading.Lock()
        self._state: State | None = None
        self._connection = sqlite3.connect(
            f"{path.as_uri()}?mode=rw", uri=True, check_same_thread=False
        )
        try:
            ((self.stack_id,),) = self._rows(
                "SELECT id FROM pgstead_stacks, pgstead_schema WHERE name = ? AND version = ?",
                SCHEMA,
            )
        except BaseException:
            self._connection.close()
            raise

    def __getattr__(self, name: str) -> Any:
        return getattr(self._full(), name)

    def _full(self) -> State:
        with self._guard:
            self._state = self._state or _opened(self._url, self.stack)
            return self._state

    def _rows(self, query: str, *more: object) -> list[Any]:
        with self._guard:
            return self._connection.execute(query, (self.stack, *more)).fetchall()

    def home(self) -> Home | None:
        with suppress(sqlite3.Error, ValueError):
            ((text,),) = self._rows("SELECT home FROM pgstead_stacks WHERE name = ?")
            return Home.from_row(json.loads(text or "null"))
        return self._full().home()

    def maintenance(self) -> dict[str, dict[str, str]]:
        with suppress(sqlite3.Error, ValueError):
            ((text,),) = self._rows("SELECT maintenance FROM pgstead_stacks WHERE name = ?")
            return json.loads(text or "null") or {}
        return self._full().maintenance()

    def key_check(self) -> bytes | None:
        with suppress(sqlite3.Error, ValueError):
            ((check,),) = self._rows("SELECT key_check FROM pgstead_stacks WHERE name = ?")
            return check or None
        return self._full().key_check()

    def materials(self) -> dict[str, bytes]:
        with suppress(sqlite3.Error):
            query = "SELECT name, ciphertext FROM pgstead_materials WHERE stack = ?"
            return dict(self._rows(query))
        return self._full().materials()

    def recorded(self) -> dict[str, Recorded]:
        with suppress(sqlite3.Error, ValueError):
            rows = self._rows(
                'SELECT address, kind, attributes, status, "after", place, holds_data, only_copy'
                " FROM pgstead_resources WHERE stack = ? ORDER BY address"
            )
            return {
                address: Recorded(
                    address,
                    kind,
                    json.loads(values),
                    status,
                    tuple(json.loads(after)),
                    json.loads(place),
                    holds_data=bool(holds_data),
                    only_copy=bool(only_copy),
                )
                for address, kind, values, status, after, place, holds_data, only_copy in rows
            }
        return self._full().recorded()

    def close(self) -> None:
        with self._guard:
            self._connection.close()
            if self._state is not None:
                self._state.close()
