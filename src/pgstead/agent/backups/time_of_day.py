"""The time of day at which backups and restore tests begin. Pure."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime, timedelta, tzinfo
from io import BytesIO

WINDOW = 4 * 3600
"""Seconds after the time of day in which work may still begin, as a test does after the backup."""

_EARLY = 3600
"""What ended less than so many seconds before the time of day counts for that day."""


@dataclass(frozen=True)
class TimeOfDay:
    """So many `seconds` after midnight on the clocks of a time zone.

    `zone` is a rule as POSIX defines it for TZ, so that the machine needs no time zone database,
    and all members agree. Empty is the machine's own time zone.
    """

    seconds: int
    zone: str = ""

    def next_window(self, last: float, days: int, now: float) -> float:
        """When the first window opens that is so many `days` after `last`, and is not over `now`.

        A time that the clocks skip is an hour later on that day. One that they repeat counts once.
        """
        at = timedelta(seconds=self.seconds)
        day = datetime.fromtimestamp(last + _EARLY, self._tzinfo()) - at
        opens = day.replace(hour=0, minute=0, second=0, microsecond=0) + at + timedelta(days)
        while opens.timestamp() <= max(last, now - WINDOW):
            opens += timedelta(days=1)
        return opens.timestamp()

    def _tzinfo(self) -> tzinfo | None:
        if not self.zone:
            return None
        from zoneinfo import ZoneInfo  # noqa: PLC0415 - start-up time

        # A file without transitions: two empty headers, and the rule (RFC 8536).
        header = b"TZif2" + bytes(39)
        return ZoneInfo.from_file(BytesIO(2 * header + f"\n{self.zone}\n".encode()))
