"""Notes of the repairs that a fault will need, written before it is injected.

If a drill is killed, the cluster stays broken; the next command reads here how to repair it. The
file exists only while something may be broken.
"""

from __future__ import annotations

import json
import threading
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from pgstead.agent.common.files import write_durably
from pgstead.drills.faults.repair import Undo, from_words, to_words
from pgstead.errors import PgsteadError, PlatformError, StateError
from pgstead.platforms.base import Platform

_CHANGING = threading.Lock()
"""Faults that overlap are injected and repaired by several threads."""


@dataclass(frozen=True, slots=True)
class Notes:
    """The file at `path`; without a path, nothing is kept. All methods raise `StateError`.

    `share` gets what the file holds after each change, None if nothing, for other computers.
    """

    path: Path | None
    share: Callable[[object], None] | None = None

    def add(self, undos: Iterable[Undo]) -> None:
        """Add to the notes; they are on disk when this returns."""
        with _CHANGING:
            self._write([*self.all(), *undos])

    def remove(self, undos: Sequence[Undo]) -> None:
        """Remove what was repaired."""
        with _CHANGING:
            self._write([one for one in self.all() if one not in undos])

    def all(self) -> list[Undo]:
        """What has to be repaired, in the order in which it was noted."""
        if self.path is None:
            return []
        try:
            return [from_words(one) for one in json.loads(self.path.read_text(encoding="utf-8"))]
        except FileNotFoundError:
            return []
        except (OSError, ValueError, TypeError, KeyError) as error:
            raise StateError(
                f"cannot read from {self.path} what a drill left broken: {error}",
                hint="repair the machines by hand if any is broken, and remove that file",
            ) from error

    def take_over(self, shared: Iterable[Mapping[str, Any]]) -> None:
        """Add what a drill on another computer has shared."""
        known = self.all()
        self.add(one for one in map(from_words, shared) if one not in known)

    def _write(self, undos: Sequence[Undo]) -> None:
        if self.path is None:
            return
        words = [to_words(one) for one in undos]
        try:
            if undos:
                self.path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
                write_durably(self.path, json.dumps(words, indent=1) + "\n", only_writer=True)
            else:
                self.path.unlink(missing_ok=True)
        except OSError as error:
            raise StateError(
                f"cannot write to {self.path} what the drill breaks: {error.strerror}"
            ) from error
        if self.share is not None:
            self.share(words or None)


def bring_back(platform: Platform, path: Path, *, leaving: bool = False) -> tuple[str, ...]:
    """Repair what a killed drill left broken; gives what it was, in words.

    If the machines are about to be removed (`leaving`), repair only what would outlive them or keep
    them from stopping. Raises `StateError` for unreadable notes, and `PlatformError` if a repair
    fails.
    """
    notes = Notes(path)
    undos = notes.all()
    done = [one for one in undos if not leaving or one.outlives]
    for undo in done:
        try:
            undo.undo(platform)
        except PgsteadError as error:
            raise PlatformError(
                f"cannot repair what a drill left broken ({undo.words}): {error.message}",
                hint=f"or repair it by hand, and remove {path}",
            ) from error
        notes.remove([undo])
    notes.remove(undos)
    return tuple(undo.words for undo in done)
