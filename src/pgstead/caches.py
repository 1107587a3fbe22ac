"""The folder for what can be made again, of the user who runs pgstead."""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path


def cache_folder() -> Path:
    """The folder; it may not exist yet."""
    base = os.environ.get("XDG_CACHE_HOME") or "~/.cache"
    return Path(base).expanduser() / "pgstead"


def code_folder(name: str) -> Path | None:
    """A folder in it for compiled code; None unless this user alone can change it."""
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
