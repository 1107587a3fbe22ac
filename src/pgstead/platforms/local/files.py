"""Files and folders on this machine, with errors that name the path and say what to do."""

from __future__ import annotations

import errno
import shutil
from collections.abc import Collection, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from pgstead.agent.common.files import write_durably
from pgstead.agent.files.package_folder import install
from pgstead.errors import PlatformError

_HINTS = {
    errno.ENOSPC: "the disk is full: free some space and run again",
    errno.EDQUOT: "the disk quota is used up: free some space and run again",
    errno.EROFS: "the file system is mounted read-only",
    errno.EACCES: "check who owns the folder and its parents; platform.folder names another place",
    errno.EPERM: "check who owns the folder and its parents; platform.folder names another place",
    errno.ENAMETOOLONG: "name a shorter place in platform.folder",
}


@contextmanager
def explained(path: Path | str) -> Iterator[None]:
    """Turn an `OSError` about `path` into a `PlatformError`."""
    try:
        yield
    except OSError as error:
        raise PlatformError(
            f"{error.filename or path}: {error.strerror or error}",
            hint=_HINTS.get(error.errno or 0),
        ) from error


def make_folder(path: Path, mode: int = 0o700) -> None:
    """Make a folder and its parents, and set its mode; one that is there is kept."""
    with explained(path):
        _make_with_parents(path)
        set_mode(path, mode)


def _make_with_parents(path: Path) -> None:
    """Like `Path.mkdir` with parents, but the parents are private to their owner too."""
    missing = [one for one in (path, *path.parents) if not one.exists()]
    for folder in reversed(missing):
        folder.mkdir(mode=0o700, exist_ok=True)


def set_mode(path: Path, mode: int) -> None:
    """Set permissions only if they differ, so that the time of the last change stays."""
    if path.stat().st_mode & 0o7777 != mode:
        path.chmod(mode)


def write_file(path: Path, content: str, mode: int = 0o600) -> bool:
    """Write a file whole or not at all; True if that changed its content."""
    with explained(path):
        if read_file(path) == content:
            set_mode(path, mode)
            return False
        _make_with_parents(path.parent)
        write_durably(path, content, mode, only_writer=True)
        return True


def write_package(link: Path, content: str, mode: int) -> None:
    """Install a package (`File.package`), or repair it."""
    with explained(link):
        _make_with_parents(link.parent)
        install(str(link), content, mode)


def read_file(path: Path) -> str | None:
    """The text of a file, or None where there is none."""
    try:
        return path.read_bytes().decode(errors="replace")
    except FileNotFoundError, NotADirectoryError:
        return None


def remove_tree(path: Path, but: Collection[Path] = ()) -> None:
    """Remove a folder and everything in it; a missing one is no error.

    Folders in `but` stay, and so do those that lead to them.
    """
    with explained(path):
        if path.is_symlink():
            path.unlink()
        elif path in but:
            return
        elif any(path in kept.parents for kept in but):
            for entry in path.iterdir():
                remove_tree(entry, but)
        elif path.is_dir():
            shutil.rmtree(path)
        elif path.exists():
            path.unlink()


def own_folder(path: Path, uid: int) -> None:
    """Create a folder, 0700, that belongs to `uid` alone, or check the existing one.

    Raises `PlatformError` if it belongs to somebody else or is a link: in a folder that
    everyone may write to, others could have created it first.
    """
    with explained(path):
        with suppress(FileExistsError):
            path.mkdir(mode=0o700)
        found = path.lstat()
        ours = found.st_uid == uid and not path.is_symlink() and path.is_dir()
        if not ours or found.st_mode & 0o077:
            raise PlatformError(
                f"{path} is not a folder of user {uid} alone, so nothing is put there",
                hint=f"find out who made it (`ls -ld {path}`), and remove it",
            )


def tail_of(path: Path, lines: int = 15, size: int = 16384, columns: int = 400) -> str:
    """The last lines of a file, long ones cut; empty if there is no file."""
    try:
        with path.open("rb") as file:
            file.seek(max(0, path.stat().st_size - size))
            last = file.read().decode(errors="replace").splitlines()[-lines:]
    except OSError:
        return ""
    return "\n".join(line if len(line) <= columns else f"{line[:columns]}..." for line in last)
