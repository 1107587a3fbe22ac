"""The FATAL and PANIC lines of PostgreSQL's log."""

from __future__ import annotations

import re
from datetime import datetime, timezone

SESSION_ENDS = (
    "the database system is",
    "terminating ",
    "canceling ",
    "password authentication failed",
    "no pg_hba.conf entry",
    "pg_hba.conf rejects",
    "connection ",
    "could not send end-of-streaming",
    "sorry, too many clients",
    "archive command failed",
    "remaining connection slots",
    "unsupported frontend protocol",
    'role "',
    'database "',
)
"""How FATAL lines begin that end one session and not the server."""

_LOG_LINE = re.compile(
    r"(?P<at>\d{4}-\d\d-\d\d[T ]\d\d:\d\d:\d\d)(?:\.\d+)?\s?(?P<zone>[+-]\d\d:?\d\d|UTC|GMT)?"
    r".*?\b(?P<level>[A-Z]+[1-5]?):\s+(?P<text>.*)"
)
_WORKS = re.compile("^(database system is ready|started streaming WAL|restarted WAL streaming)")
_NOT_STARTED = re.compile("system ID (is invalid|mismatch)")
"""What Patroni logs where it does not even try to start PostgreSQL with the data it has."""


def fatal_line(line: str) -> tuple[datetime, str, str] | None:
    """Its time, level and text. It begins with a time; in a journal, the journal's comes first."""
    match = _LOG_LINE.match(line)
    if match is None:
        return None
    level = "FATAL" if _NOT_STARTED.search(match["text"]) else match["level"]
    return (_logged_at(match), level, match["text"]) if level in ("FATAL", "PANIC") else None


def working_since(line: str) -> datetime | None:
    """Its time, if it says that the server has started or follows a leader."""
    match = _LOG_LINE.match(line)
    works = match and match["level"] == "LOG" and _WORKS.search(match["text"])
    return _logged_at(match) if match and works else None


def _logged_at(match: re.Match[str]) -> datetime:
    zone = match["zone"] or ""
    at = datetime.fromisoformat(match["at"])
    if zone[:1] in ("+", "-"):
        at = datetime.fromisoformat(f"{match['at']}{zone[:3]}:{zone[-2:]}")
    elif zone:
        at = at.replace(tzinfo=timezone.utc)
    return at.astimezone(timezone.utc)
