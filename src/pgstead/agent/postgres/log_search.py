"""Finds lines in all that a PostgreSQL server logs, however much that is."""

from __future__ import annotations

import os
import re
import time
from collections.abc import Iterator
from contextlib import suppress

from pgstead.agent.common.files import read_text
from pgstead.agent.common.process import reason_of, run_program

_JOURNAL_SECONDS = 120


class LogSearch:
    """The server logs to the journal of a `unit` or to a `file`, unless it has its collector."""

    def __init__(self, pattern: str, data: str, unit: str = "", file: str = "") -> None:
        self._pattern, self._data, self._unit, self._stderr = pattern, data, unit, file
        self.skip()

    def skip(self) -> None:
        """Pass over what was logged until now."""
        self._since, self._file, self._offset = time.time(), self._current_file(), 0
        with suppress(OSError):
            self._offset = os.path.getsize(self._file)

    def new_lines(self) -> list[str]:
        """Those that match, since the last call. Raises `OSError`."""
        since, self._since = self._since, time.time() - 0.5  # journald writes a little later
        lines = list(self._read(self._file))
        if (file := self._current_file()) != self._file:
            self._file, self._offset = file, 0
            lines += self._read(file)
        if not file and since < self._since:
            argv = ["journalctl", "--quiet", "--all", "--output=cat", f"--unit={self._unit}"]
            argv += f"--since=@{since:f}", f"--until=@{self._since:f}", f"--grep={self._pattern}"
            done = run_program(argv, seconds=_JOURNAL_SECONDS)
            if done.returncode and done.stderr:  # it also exits with 1 if nothing matches
                raise OSError(reason_of(done))
            lines += done.stdout.splitlines()
        return lines

    def _current_file(self) -> str:
        collected = re.match("stderr (.+)", read_text(f"{self._data}/current_logfiles") or "")
        return os.path.join(self._data, collected[1]) if collected else self._stderr

    def _read(self, path: str) -> Iterator[str]:
        matches = re.compile(self._pattern.encode()).search
        with suppress(FileNotFoundError), open(path, "rb") as file:
            if path == self._file and os.path.getsize(path) < self._offset:  # copied and emptied
                yield from self._read(f"{path}.1")
                self._offset = 0
            file.seek(self._offset)
            yield from (line.decode(errors="replace").rstrip() for line in filter(matches, file))
            self._offset = file.tell()
