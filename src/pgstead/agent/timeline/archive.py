"""The file in which a machine keeps the timeline: a record on each line, as JSON."""

from __future__ import annotations

import json
import os
import time
from collections.abc import Iterable
from contextlib import suppress

from pgstead.agent.common.files import read_text, write_durably
from pgstead.agent.timeline.records import Record, distinct, records_in_lines, supersedes

ARCHIVE = "timeline.jsonl"
"""The file's name, in the folder of whoever keeps it."""

KEPT_DAYS, KEPT_RECORDS = 90, 5000

_SLACK = 1.02
"""The file may exceed a limit by this factor, so that it is seldom written anew."""

_KEPT_SECONDS = KEPT_DAYS * 24 * 3600.0


class Archive:
    """What a full disk refuses stays in `records`, and is written by a later `add`."""

    def __init__(self, file: str | os.PathLike[str]) -> None:
        self._file = file
        stored = distinct(records_in_lines(read_text(file) or ""))
        self.records = {record["key"]: record for record in stored}
        self._unwritten: dict[str, Record] = {}
        self._dropped_until = 0.0
        self._is_too_long = False

    def add(self, records: Iterable[Record]) -> None:
        """Keep those that are new, and drop the oldest beyond the limits."""
        oldest = max(self._dropped_until, time.time() - _KEPT_SECONDS)
        for record in records:
            if record["at"] > oldest and supersedes(record, self.records.get(record["key"])):
                self.records[record["key"]] = self._unwritten[record["key"]] = record
        self._drop_old()
        with suppress(OSError):
            if self._is_too_long:
                write_durably(self._file, _lines(self.records.values()))
            elif self._unwritten:
                self._append(_lines(self._unwritten.values()))
            self._unwritten = {}
            self._is_too_long = False

    def _drop_old(self) -> None:
        now = time.time()
        first = min((record["at"] for record in self.records.values()), default=now)
        if len(self.records) <= KEPT_RECORDS * _SLACK and now - first <= _KEPT_SECONDS * _SLACK:
            return
        times = sorted(record["at"] for record in self.records.values())
        self._dropped_until = max([now - _KEPT_SECONDS, *times[:-KEPT_RECORDS]])
        self.records = {
            key: record
            for key, record in self.records.items()
            if record["at"] > self._dropped_until
        }
        self._unwritten = {}
        self._is_too_long = True

    def _append(self, lines: str) -> None:
        flags = os.O_RDWR | os.O_APPEND | os.O_CREAT | os.O_NOFOLLOW
        with open(os.open(self._file, flags, 0o600), "ab") as file:
            size = os.fstat(file.fileno()).st_size
            is_cut_off = size > 0 and os.pread(file.fileno(), 1, size - 1) != b"\n"
            file.write(b"\n" * is_cut_off + lines.encode())
            file.flush()
            os.fsync(file.fileno())


def _lines(records: Iterable[Record]) -> str:
    return "".join(json.dumps(record) + "\n" for record in records)
