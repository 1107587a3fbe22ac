"""How root reaches a path that the user of a service can change.

That user can put a link at any place below its folders, also between a check and the use. So a path
is opened one name at a time, and only descriptors are used afterwards. A link that such a user can
change may lead only to what belongs to the same user, as a data folder on another disk does.
"""

from __future__ import annotations

import errno
import os
import pwd
import stat
from collections.abc import Iterator
from contextlib import contextmanager, suppress

SERVICE_USERS = ("postgres", "etcd", "haproxy", "prometheus")
"""All that a module runs a service as. Anybody else's links are the operator's."""

_MOST_NAMES = 256


@contextmanager
def pinned(path: str, *, create: bool = False) -> Iterator[str]:
    """A name for what is at that absolute path now, whatever is renamed or linked later.

    `create` makes missing folders. Raises `OSError`; `PermissionError` for a link that is refused.
    """
    opened: list[int] = []
    try:
        yield _name_of(_walk(-1, path, opened, create=create))
    except OSError as error:
        error.filename = path
        raise
    finally:
        for descriptor in opened:
            os.close(descriptor)


@contextmanager
def in_pinned_folder(path: str, *, create: bool = False) -> Iterator[str]:
    """The path with its folder `pinned`, for calls that follow no link, such as `os.unlink`."""
    folder, name = os.path.split(path)
    with pinned(folder, create=create) as parent:
        yield f"{parent}/{name}"


def service_user_of(place: str | int) -> str | None:
    """The owner of a path or a descriptor, if that is the user of a service."""
    with suppress(KeyError):
        name = pwd.getpwuid(os.stat(place).st_uid).pw_name
        return name if name in SERVICE_USERS else None
    return None


def _name_of(descriptor: int) -> str:
    return f"/proc/self/fd/{descriptor}"


def _walk(entry: int, path: str, opened: list[int], *, create: bool) -> int:
    names = [name for name in path.split("/") if name]
    for name in ["/", *names] if path.startswith("/") else names:
        if len(opened) > _MOST_NAMES:
            raise OSError(errno.ELOOP, os.strerror(errno.ELOOP))
        folder = entry
        entry = _open(folder, name, create=create)
        opened.append(entry)
        user, status = service_user_of(folder if name != "/" else entry), os.stat(entry)
        if is_link := stat.S_ISLNK(status.st_mode):
            user = user or service_user_of(entry)
            entry = _walk(folder, os.readlink("", dir_fd=entry), opened, create=False)
        elif stat.S_ISREG(status.st_mode):  # a hard link may have been removed since it was opened
            is_link = status.st_nlink != 1 or os.readlink(_name_of(entry)).endswith(" (deleted)")
        if is_link and user and service_user_of(entry) != user:
            reason = f"{name} is a link in the hands of {user}, to what that user does not own"
            raise PermissionError(errno.EPERM, f"{reason}; remove it, or give {user} its target")
    return entry


def _open(folder: int, name: str, *, create: bool) -> int:
    flags = os.O_PATH | os.O_NOFOLLOW
    try:  # without O_DIRECTORY, the automounter would not mount a disk there
        return os.open(name, flags | os.O_DIRECTORY, dir_fd=folder)
    except NotADirectoryError:
        return os.open(name, flags, dir_fd=folder)
    except FileNotFoundError:
        if not create:
            raise
    with suppress(FileExistsError):
        os.mkdir(name, 0o755, dir_fd=folder)
    return _open(folder, name, create=False)
