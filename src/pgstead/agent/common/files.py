"""Reads and writes files. A reader sees the old content or the new one, never a part."""

from __future__ import annotations

import errno
import os
from contextlib import suppress

_PRIVATE = 0o600


def read_text(path: str | os.PathLike[str]) -> str | None:
    """The text of a file; None if it cannot be read."""
    with suppress(OSError), open(path, encoding="utf-8", errors="replace") as file:
        return file.read()
    return None


def write_durably(
    path: str | os.PathLike[str],
    content: str | bytes,
    mode: int = _PRIVATE,
    *,
    owner: tuple[int, int] | None = None,
    overwrite: bool = True,
    only_writer: bool = False,
    sync: bool = True,
) -> None:
    """Write a file whole or not at all, so that it survives a loss of power. Raises `OSError`.

    No link is followed, so root may write in a folder of another user. A file's `only_writer` uses
    one name for its draft, so that kills leave no more than one. Without `sync`, the call does not
    wait for the disk: that is for progress and caches, which a loss of power may empty.
    """
    folder, name = os.path.split(path)
    draft = os.path.join(folder, f".{name}.new" if only_writer else f".new-{os.urandom(8).hex()}")
    data = content.encode(errors="surrogateescape") if isinstance(content, str) else content
    remove_file(draft)
    try:
        with open(os.open(draft, os.O_WRONLY | os.O_CREAT | os.O_EXCL, _PRIVATE), "wb") as file:
            file.write(data)
            file.flush()
            if owner:
                os.fchown(file.fileno(), *owner)
            if mode != _PRIVATE:  # a network share with backups may refuse any chmod
                os.fchmod(file.fileno(), mode)
            if sync:
                os.fsync(file.fileno())
        (os.replace if overwrite else os.link)(draft, path)
    finally:
        with suppress(OSError):
            os.unlink(draft)
    if sync:
        sync_folder(folder or ".")


def sync_folder(folder: str | os.PathLike[str]) -> None:
    """Write the names in a folder to disk, where that is possible (as PostgreSQL's fsync_fname)."""
    try:
        descriptor = os.open(folder, os.O_RDONLY)
        try:
            os.fsync(descriptor)
        finally:
            os.close(descriptor)
    except OSError as error:
        if error.errno not in (errno.EACCES, errno.EBADF, errno.EINVAL):
            raise


def probe_disk(folder: str) -> None:
    """Write one block to the disk of a folder, in a file without a name. Raises `OSError`."""
    descriptor = os.open(folder, os.O_TMPFILE | os.O_WRONLY, _PRIVATE)
    try:
        os.write(descriptor, bytes(4096))
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def remove_file(path: str | os.PathLike[str]) -> None:
    """Remove a file or a link, if it is there."""
    with suppress(FileNotFoundError):
        os.unlink(path)
