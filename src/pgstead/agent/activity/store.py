"""The SQLite file with a week of periods: a row for each minute, and one for each past hour.

A row is a compressed `Period` that needs no other row, and drops its lightest statements until it
fits. So the file's size has a limit, however many statements and tenants there are.
"""

from __future__ import annotations

import json
import os
import sqlite3
import zlib
from collections.abc import Iterator
from contextlib import closing, suppress
from typing import NamedTuple
from urllib.parse import quote

from pgstead.agent.activity.periods import HOUR, MINUTE, Period, period_from, records_as_json
from pgstead.agent.common.files import remove_file

STORE_FORMAT = 1
WEEK = 7 * 24 * HOUR

MOST_BYTES = 150 << 20
"""Of the file and its write-ahead log together. Full rows take 125 MB."""

LEAST_FREE_BYTES = 300 << 20
"""Nothing is written below this. It is more than a standby needs to take over (`failover/room`)."""

_PAGE_BYTES, _LOG_BYTES = 4096, 8 << 20


class _Table(NamedTuple):
    name: str
    row_bytes: int
    entries: int


_MINUTES = _Table("minutes", row_bytes=12_000, entries=100)  # three pages
_HOURS = _Table("hours", row_bytes=32_000, entries=200)


class NewerFormat(Exception):
    """A later release has written the file."""


def has_room(file: str) -> bool:
    disk = os.statvfs(os.path.dirname(file))
    return disk.f_bavail * disk.f_frsize >= LEAST_FREE_BYTES


def is_damage(error: sqlite3.Error) -> bool:
    """SQLITE_CORRUPT and SQLITE_NOTADB have no class of their own, unlike a full disk or a lock."""
    return type(error) is sqlite3.DatabaseError or "no such table" in str(error)


def remove_store(file: str) -> None:
    for suffix in ("-wal", "-shm", ""):
        remove_file(file + suffix)


class Store:
    """Raises `NewerFormat`, `OSError` and `sqlite3.Error`. One thread at a time may use it."""

    def __init__(self, file: str, *, writes: bool, hours: int = WEEK // HOUR) -> None:
        """It keeps so many `hours`."""
        if writes and not os.path.exists(file):  # SQLite gives its other files the same mode
            os.close(os.open(file, os.O_CREAT | os.O_WRONLY, 0o600))
        place = f"file:{quote(file)}?mode={'rw' if writes else 'ro'}"
        self._database = sqlite3.connect(place, uri=True, check_same_thread=False)
        self._rolled_up = 0
        self._hours = hours
        try:
            self._format = self._database.execute("pragma user_version").fetchone()[0]
            if self._format <= STORE_FORMAT and writes:
                self._prepare()
        except sqlite3.Error:
            self.close()
            raise
        if self._format > STORE_FORMAT:
            self.close()
            raise NewerFormat(
                f"{file} has format {self._format}, and this release of pgstead knows only"
                f" {STORE_FORMAT}; use a newer release, or delete the file"
            )

    def _prepare(self) -> None:
        """With these settings, a write waits for no disk, and a loss of power damages nothing."""
        self._database.executescript(f"""
            pragma page_size = {_PAGE_BYTES};
            pragma journal_mode = wal;
            pragma synchronous = normal;
            pragma journal_size_limit = {_LOG_BYTES // 2};
            pragma max_page_count = {(MOST_BYTES - _LOG_BYTES) // _PAGE_BYTES};
            begin;
            create table if not exists minutes (start integer primary key, period blob not null);
            create table if not exists hours (start integer primary key, period blob not null);
            pragma user_version = {STORE_FORMAT};
            commit;
        """)
        self._format = STORE_FORMAT

    def close(self) -> None:
        self._database.close()

    def add(self, minute: int, more: Period, *, replaces: bool = False) -> None:
        """Add to the minute with that start, or replace it."""
        hour = minute - minute % HOUR
        with self._database:
            # An hour has a row already if the clock was put back.
            self._database.execute("delete from hours where start = ?", (hour,))
            period = Period() if replaces else self._sum(_MINUTES, minute, minute + MINUTE)
            period.add(more)
            self._write(_MINUTES, minute, period)
        if hour != self._rolled_up:
            self._roll_up(hour)
            self._rolled_up = hour

    def _roll_up(self, present_hour: int) -> None:
        """Old rows go by their number, so that a clock that jumps ahead deletes nothing."""
        past_hours = self._database.execute(
            "select start - start % :length from minutes where start < :present"
            " except select start from hours",
            {"length": HOUR, "present": present_hour},
        ).fetchall()
        for (hour,) in past_hours:
            with self._database:
                self._write(_HOURS, hour, self._sum(_MINUTES, hour, hour + HOUR).coarser(MINUTE))
        with self._database:
            oldest = self._database.execute(
                "select start from hours order by start desc limit 1 offset ?", (self._hours - 1,)
            ).fetchone()
            if oldest:
                self._database.execute("delete from minutes where start < ?", oldest)
                self._database.execute("delete from hours where start < ?", oldest)

    def _write(self, table: _Table, start: int, period: Period) -> None:
        entries = table.entries
        while True:
            row = zlib.compress(records_as_json(period.trimmed(entries)).encode())
            if len(row) <= table.row_bytes or not entries:
                break
            entries = entries * table.row_bytes // len(row) * 9 // 10
        self._database.execute(f"replace into {table.name} values (?, ?)", (start, row))

    def minutes(self, since: int, until: int) -> Period:
        """The sum of the minutes that start in that time, with their short slots."""
        return self._sum(_MINUTES, since, until)

    def hours(self, since: int, until: int) -> Period:
        """The same with slots of a minute. It is fast, since it reads whole hours where it can."""
        total = Period()
        position = since
        for start, period in self._rows(_HOURS, since, until - HOUR + 1):
            if position < start:
                total.add(self.minutes(position, start).coarser(MINUTE))
            total.slots.update(period.slots)  # no other row has them
            period.slots = {}
            total.add(period)
            position = start + HOUR
        total.add(self.minutes(position, until).coarser(MINUTE))
        return total

    def _sum(self, table: _Table, since: int, until: int) -> Period:
        total = Period()
        for _, period in self._rows(table, since, until):
            total.add(period)
        return total

    def _rows(self, table: _Table, since: int, until: int) -> Iterator[tuple[int, Period]]:
        """A damaged row is left out, like a time without samples."""
        if not self._format:  # the sampler has only just created the file
            return
        query = f"select * from {table.name} where start >= ? and start < ? order by start"
        with closing(self._database.execute(query, (since, until))) as rows:
            for start, row in rows:
                with suppress(zlib.error, ValueError, TypeError, KeyError):
                    yield start, period_from(json.loads(zlib.decompress(row)))
