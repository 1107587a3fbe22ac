"""Looking at processes, each of which may end meanwhile."""

from __future__ import annotations

import os
import signal
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress

import psutil


def living() -> Iterable[psutil.Process]:
    """All that there are now."""
    psutil.process_iter.cache_clear()  # it may know another process by an id that is used again
    return psutil.process_iter()


def those(
    some: Iterable[psutil.Process], is_one: Callable[[psutil.Process], bool]
) -> list[psutil.Process]:
    """Those of them for which it holds; one that has ended, or hides what it is, is left out."""
    found = []
    for process in some:
        with suppress(psutil.Error):
            if is_one(process):
                found.append(process)
    return found


def eldest(some: Iterable[psutil.Process]) -> set[int]:
    """The pids of those whose parent is none of them."""
    parents: dict[int, int] = {}
    for process in some:
        with suppress(psutil.NoSuchProcess):
            parents[process.pid] = process.ppid()
    return {pid for pid, parent in parents.items() if parent not in parents}


def tell(pids: list[int], number: int) -> None:
    for pid in pids:
        with suppress(ProcessLookupError):  # it ended meanwhile
            os.kill(pid, number)


@contextmanager
def suspended(pids: list[int]) -> Iterator[None]:
    try:
        tell(pids, signal.SIGSTOP)
        yield
    finally:
        tell(pids, signal.SIGCONT)
