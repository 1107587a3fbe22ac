"""Recognises a copied state, so that a copy cannot change the original's machines.

If you copy a stack's folder, you also copy its hidden state, and commands in the copy would change
the machines of the original. So a state file remembers where it belongs, its home. A state in a
shared database is used from many folders and hosts, and has no home.
"""

from __future__ import annotations

import socket
from collections.abc import Mapping
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any


@dataclass(frozen=True, slots=True)
class Home:
    """Where a state belongs: its file, by path and inode, and its stack file."""

    host: str
    database: str
    inode: int
    stack_file: str

    def as_row(self) -> dict[str, Any]:
        """The form in which it is stored."""
        return asdict(self)

    @classmethod
    def from_row(cls, row: Mapping[str, Any] | None) -> Home | None:
        """The inverse of `as_row`; None for a state of an older pgstead, which has no home."""
        return cls(**row) if row else None

    def __str__(self) -> str:
        return f"{self.stack_file} on {self.host}"


def home_of(database: Path, stack_file: Path) -> Home:
    """The home of a state where it is now."""
    found = database.resolve()
    return Home(
        socket.gethostname(), str(found), found.stat().st_ino, str(stack_file.absolute().resolve())
    )


def is_copy(known: Home, here: Home) -> bool:
    """Whether the state was copied here from `known`.

    It was not if its inode is the same, since it was moved within its file system or is seen from a
    container, or if its path is the same, since it was restored from a backup.
    """
    if (known.host, known.database) == (here.host, here.database):
        return False
    return known.inode != here.inode or _is_another(Path(known.database), here)


def _is_another(original: Path, here: Home) -> bool:
    """Whether there is a different file at the original place."""
    try:
        return original.stat().st_ino != here.inode
    except OSError:
        return False
