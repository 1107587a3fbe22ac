"""The folder for what may be deleted at any time, of the user who runs pgstead."""

from __future__ import annotations

import os
import zlib
from contextlib import suppress
from pathlib import Path


def cache_folder() -> Path:
    """The folder; it may not exist yet."""
    base = os.environ.get("XDG_CACHE_HOME") or "~/.cache"
    return Path(base).expanduser() / "pgstead"


def private_folder(name: str) -> Path | None:
    """A folder in it, e.g. for compiled code; None unless this user alone can change it."""
    with suppress(OSError, RuntimeError):
        folder = cache_folder() / name
        for one, mode in ((folder.parents[1], 0o755), (folder.parent, 0o755), (folder, 0o700)):
            if not one.exists() and _is_ours(one.parent):  # sudo may keep another user's home
                one.mkdir(mode=mode, exist_ok=True)
            if not _is_ours(one):
                return None
        return folder
    return None


def _is_ours(folder: Path) -> bool:
    found = folder.stat()
    return found.st_uid == os.geteuid() and not found.st_mode & 0o022


def read_checked(file: Path) -> bytes:
    """What `write_checked` wrote; empty if the file is missing or damaged."""
    with suppress(OSError):
        stored = file.read_bytes()
        if stored[:4] == _checksum(content := stored[4:]):
            return content
    return b""


def write_checked(file: Path, content: bytes) -> None:
    """Write if possible. The checksum also rejects what a full disk or two writers leave."""
    with suppress(OSError):
        file.write_bytes(_checksum(content) + content)


def _checksum(content: bytes) -> bytes:
    return zlib.crc32(content).to_bytes(4)
