"""The files of the debug log: one for each command, private, and limited in size and number."""

from __future__ import annotations

import logging
import os
import queue
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from pgstead import debug_log
from pgstead.caches import private_folder

FILE_BYTES = 2 * 2**20
"""Then a log is continued in a new file. Only the one before it is kept, as `NAME.earlier.log`."""

FOLDER_BYTES = 20 * 2**20
FOLDER_FILES = 200
"""Beyond either limit, the oldest logs are removed."""

WAITING_LINES = 10_000
"""For a disk that hangs. Further lines are dropped."""

FLUSH_SECONDS = 2.0
"""How long a command waits for its log to be written."""

_SUFFIX = ".log"


class _LogFile(logging.Handler):
    """Writes in a thread of its own, so that a full or hanging disk holds up no command.

    The file is created with the first record, and begins with the `title`.
    """

    def __init__(self, title: str) -> None:
        super().__init__()
        self._title = title
        self._name = f"{time.strftime('%Y%m%dT%H%M%SZ', time.gmtime())}-{os.getpid()}"
        self._waiting: queue.SimpleQueue[str | threading.Event | None] = queue.SimpleQueue()
        self._path: Path | None = None
        self._is_written = False
        self._writer = threading.Thread(target=self._write_all, name="debug log", daemon=True)
        self._writer.start()

    def handle(self, record: logging.LogRecord) -> bool:
        """It takes no lock, which Ctrl-C could leave held."""
        if self._waiting.qsize() < WAITING_LINES:
            moment = time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(record.created))
            self._waiting.put(f"{moment}.{int(record.msecs):03}Z {record.getMessage()}\n")
        return True

    def path(self) -> Path | None:
        """The file, once it has all records so far; None if they could not be written."""
        flushed = threading.Event()
        self._waiting.put(flushed)
        return self._path if flushed.wait(FLUSH_SECONDS) and self._is_written else None

    def finish(self) -> None:
        self._waiting.put(None)
        self._writer.join(FLUSH_SECONDS)

    def _write_all(self) -> None:
        while (entry := self._waiting.get()) is not None:
            if isinstance(entry, threading.Event):
                entry.set()
                continue
            try:
                self._is_written = self._write(entry)
            except OSError:
                self._is_written = False

    def _write(self, line: str) -> bool:
        """The file is opened for each line, since another command may have pruned it."""
        if self._path is None:
            if (folder := private_folder("logs")) is None:
                return False
            self._path = folder / f"{self._name}{_SUFFIX}"
        with open(self._path, "a", encoding="utf-8", errors="replace", opener=_private) as file:
            is_new = not file.tell()
            if is_new:
                _prune()
            file.write(f"{self._title}\n{line}" if is_new else line)
            is_full = file.tell() >= FILE_BYTES
        if is_full:
            self._path.replace(self._path.with_suffix(f".earlier{_SUFFIX}"))
            return self._write(f"continued from {self._name}.earlier{_SUFFIX}\n")
        return True


def _private(path: str, flags: int) -> int:
    return os.open(path, flags | os.O_NOFOLLOW, 0o600)


_current: _LogFile | None = None


@contextmanager
def written(title: str) -> Iterator[None]:
    """Write the records of this process to a file, which begins with that line."""
    global _current  # noqa: PLW0603 - for all threads of this process
    _current = log = _LogFile(title)
    debug_log.LOGGER.addHandler(log)
    debug_log.LOGGER.setLevel(logging.DEBUG)
    try:
        yield
    finally:
        debug_log.LOGGER.setLevel(logging.NOTSET)
        debug_log.LOGGER.removeHandler(log)
        _current = None
        log.finish()


def record_failure(error: BaseException | None, message: str) -> str | None:
    """Record why this command, or a part of it, has failed. Returns the log's path, if any."""
    if (log := _current) is None:
        return None
    if error is not None:
        debug_log.note_traceback(error)
    debug_log.note(f"error: {message}")
    path = log.path()
    return str(path) if path else None


def newest_first() -> list[tuple[Path, int]]:
    """This user's logs, each with its size in bytes."""
    folder = private_folder("logs")
    logs: list[tuple[float, Path, int]] = []
    for path in folder.glob(f"*{_SUFFIX}") if folder else ():
        with suppress(OSError):  # another command has pruned it
            status = path.stat()
            logs.append((status.st_mtime, path, status.st_size))
    return [(path, size) for _, path, size in sorted(logs, reverse=True)]


def _prune() -> None:
    total = 0
    for number, (path, size) in enumerate(newest_first(), 1):
        total += size
        if number > FOLDER_FILES or total > FOLDER_BYTES:
            with suppress(OSError):
                path.unlink()
