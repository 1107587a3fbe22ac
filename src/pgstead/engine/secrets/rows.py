"""Stored materials as rows: all rows, those that this run needed, and those to write."""

from __future__ import annotations

import json
from collections.abc import Callable, Collection, Iterator, Mapping
from typing import Any, Protocol

Row = dict[str, Any]
"""Whatever JSON can hold."""


class MaterialStore(Protocol):
    """Where materials are kept between runs (`engine.secrets.vault.Vault`)."""

    def load(self) -> dict[str, bytes]:
        """All of them, by name."""

    def save(self, changed: Mapping[str, bytes], removed: Collection[str] = ()) -> None:
        """Write and remove some, all or nothing."""


class Rows:
    """Rows by name, as `kind/name`. Changes are saved by `save`, or at once by `write`."""

    def __init__(self, store: MaterialStore) -> None:
        self._store = store
        self._known: dict[str, Row] = {name: json.loads(row) for name, row in store.load().items()}
        self._dirty: set[str] = set()
        self._removed: set[str] = set()
        self._asked: set[str] = set()

    def find(self, name: str) -> Row | None:
        return self._known.get(name)

    def of_kind(self, kind: str) -> dict[str, Row]:
        """All of one kind, by the rest of their names."""
        prefix = f"{kind}/"
        found = self._known.items()
        return {name.removeprefix(prefix): row for name, row in found if name.startswith(prefix)}

    def __iter__(self) -> Iterator[Row]:
        return iter(self._known.values())

    def ask(self, name: str) -> None:
        """Note that this row is needed, so that `prune` keeps it."""
        self._asked.add(name)

    def get(self, name: str, make: Callable[[], Row]) -> Row:
        """The row of that name, created if there is none."""
        row = self._known.get(name)
        return self.keep(name, make() if row is None else row)

    def keep(self, name: str, row: Row) -> Row:
        """Store a row in place of the previous one."""
        self._asked.add(name)
        if self._known.get(name) != row:
            self._known[name] = row
            self._dirty.add(name)
            self._removed.discard(name)
        return row

    def drop(self, name: str) -> None:
        """Remove it, if it is there, with the next `save`."""
        if self._known.pop(name, None):
            self._dirty.discard(name)
            self._removed.add(name)

    def write(self, rows: Mapping[str, Row], gone: Collection[str] = ()) -> None:
        """Save these rows and delete the `gone` ones, at once."""
        changed = {name: row for name, row in rows.items() if self._known.get(name) != row}
        if changed or gone:
            self._store.save({name: _to_bytes(row) for name, row in changed.items()}, gone)
        self._known.update(changed)
        for name in gone:
            del self._known[name]

    def new(self) -> dict[str, Row]:
        """The rows that were created or changed since the last `save`."""
        return {name: self._known[name] for name in self._dirty}

    def changed(self) -> bool:
        """Whether there is something to save."""
        return bool(self._dirty or self._removed)

    def save(self) -> None:
        """Save what is new or changed, all or nothing."""
        if self.changed():
            changed = {name: _to_bytes(self._known[name]) for name in self._dirty}
            self._store.save(changed, self._removed)
            self._dirty.clear()
            self._removed.clear()

    def prune(self, *, spared: str) -> None:
        """Delete all rows that were not needed, except for one kind."""
        prefix = f"{spared}/"
        unused = {name for name in self._known.keys() - self._asked if not name.startswith(prefix)}
        if unused:
            self._store.save({}, unused - self._dirty)
        for name in unused:
            del self._known[name]
        self._dirty -= unused


def _to_bytes(row: Row) -> bytes:
    return json.dumps(row).encode()
