"""Folders and stacks in memory: each restore writes, syncs and deletes thousands of files."""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from support.stack import Stack, stack_in

MEMORY = Path("/dev/shm")


def _is_usable() -> bool:
    """Containers often have a small one, in which no program may run."""
    if not MEMORY.is_dir() or os.statvfs(MEMORY).f_flag & os.ST_NOEXEC:
        return False
    return shutil.disk_usage(MEMORY).free > 6 * 2**30


@contextmanager
def folder_in_memory() -> Iterator[Path]:
    """A short folder that every user may enter; on disk if memory has no room."""
    with TemporaryDirectory(prefix="pgstead-", dir=MEMORY if _is_usable() else None) as name:
        Path(name).chmod(0o755)
        yield Path(name)


@contextmanager
def stack_in_memory(name: str) -> Iterator[Stack]:
    """Write its file with `platform=beside_file(stack)`, so that its machines are there too."""
    with folder_in_memory() as folder, stack_in(folder, name) as stack:
        yield stack


def beside_file(stack: Stack) -> dict[str, Any]:
    """The platform `local`, with the machines in the stack's folder, where `Stack.root` looks."""
    return {"kind": "local", "folder": str(stack.folder / "home/.local/share/pgstead")}
