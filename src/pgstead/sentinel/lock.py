"""Keeps commands and sentinels from changing a stack at the same time, by a lock on a file.

A command that changes the stack holds a shared lock while it works. A sentinel takes an exclusive
one for a step or a fencing, for seconds. The kernel frees the lock when its holder dies (flock(2)).
"""

from __future__ import annotations

import fcntl
import os
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Protocol

from pgstead.waiting import wait

STEP_SECONDS = 90.0
"""The longest that a command waits for a sentinel's step; starting a machine takes longest."""


class WatchedLock(Protocol):
    """The lock, for one who only looks."""

    def holder(self) -> str:
        """The command that is changing the stack, in words; empty if there is none."""


class Hold(WatchedLock, Protocol):
    """The sentinel's side of the lock."""

    def taken(self) -> AbstractContextManager[bool]:
        """Take the lock while the context lasts; gives whether it was free."""


@dataclass(frozen=True, slots=True)
class FileHold:
    """The sentinel's side of a lock file, which it creates."""

    path: Path

    def holder(self) -> str:
        """The command that holds it, as it wrote into the file."""
        with self.taken() as free:
            if free:
                return ""
        with suppress(OSError):
            return self.path.read_text(encoding="utf-8").strip() or "another command"
        return "another command"

    @contextmanager
    def taken(self) -> Iterator[bool]:
        """Take the exclusive lock, unless a command holds it."""
        self.path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        number = os.open(self.path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        try:
            yield _locked(number, fcntl.LOCK_EX)
        finally:
            os.close(number)


AsOwner = Callable[[], AbstractContextManager[None]]
"""Gives a context in which files are opened as the user who owns them."""


@contextmanager
def held(path: Path, command: str, as_owner: AsOwner = nullcontext) -> Iterator[None]:
    """Keep the sentinel from acting while a command works; without the file there is no sentinel.

    Raises `NotReady` if a sentinel's step does not end.
    """
    try:
        with as_owner():
            number = os.open(path, os.O_RDWR | os.O_NOFOLLOW | os.O_CLOEXEC)
    except FileNotFoundError, NotADirectoryError:
        yield
        return
    try:
        wait(
            lambda: _locked(number, fcntl.LOCK_SH),
            deadline=STEP_SECONDS,
            what="the sentinel's step to end",
        )
        _say(number, f"`pgstead {command}` (process {os.getpid()})")
        yield
    finally:
        os.close(number)


def _locked(number: int, kind: int) -> bool:
    try:
        fcntl.flock(number, kind | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


def _say(number: int, who: str) -> None:
    """Write the holder's name into the file; works without it if the disk is full."""
    with suppress(OSError):
        os.ftruncate(number, 0)
        os.pwrite(number, who.encode(), 0)
