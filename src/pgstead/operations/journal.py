"""Unfinished work, recorded in the state: whoever shares the state sees it, and can finish it."""

from __future__ import annotations

import json
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from pgstead.engine.state.store import State

NAMES = ("restore", "filling", "etcd-restore", "upgrade", "restore-points")
"""The entries that pgstead 0.2 kept in the stack's folder, each as NAME.json."""


@dataclass(frozen=True, slots=True)
class Entry:
    """One entry of a stack's journal. It holds JSON values, and is not encrypted: no secrets.

    `folder` is where an earlier pgstead may have left it as a file. All methods raise `StateError`.
    """

    state: State
    folder: Path
    name: str

    def exists(self) -> bool:
        """Whether it was written, and not cleared since."""
        return self.read() is not None

    def read(self) -> Any:
        """What was written last, or None. A damaged file gives an empty dictionary."""
        if not self._file.exists():
            return self.state.journal().get(self.name)
        with suppress(OSError, ValueError):
            return json.loads(self._file.read_text(encoding="utf-8"))
        return {}

    def write(self, content: object) -> None:
        """Replace what it holds."""
        self.state.note(self.name, content)
        self._file.unlink(missing_ok=True)

    def clear(self) -> None:
        """Record that the work is done."""
        self.write(None)

    @property
    def _file(self) -> Path:
        return self.folder / f"{self.name}.json"


def take_over(state: State, folder: Path) -> None:
    """Move the files of an earlier pgstead into the state."""
    for name in NAMES:
        if (folder / f"{name}.json").exists():
            entry = Entry(state, folder, name)
            entry.write(entry.read())
