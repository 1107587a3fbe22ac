"""Finds in a server's log why it does not start, or does not accept a setting."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from contextlib import suppress

from pgstead.clusters.condition import ROUTINE
from pgstead.errors import PgsteadError
from pgstead.platforms.base import Platform

LINES = 400
SHOWN = 4
"""The most lines to quote: a reason, what led to it, and PostgreSQL's hint."""

END = re.compile(r"\b(?:FATAL|PANIC):\s+(.*)")
BEFORE = re.compile(
    r"\bLOG:\s+((?:invalid|unrecognized|could not|syntax error|parameter|setting).*|.* out of .*)"
)
AFTER = re.compile(r"\b(?:DETAIL|HINT):\s+(.*)")


def why_it_ended(lines: Iterable[str]) -> tuple[str, ...]:
    """Why a server stopped last, in its own words; empty where its log does not say."""
    said = list(lines)
    fatal = ((at, found[1]) for at, line in enumerate(said) if (found := END.search(line)))
    ends = [(at, text) for at, text in fatal if not text.startswith(ROUTINE)]
    if not ends:
        return ()
    at, end = ends[-1]
    before = [found[1] for line in said[max(0, at - 3) : at] if (found := BEFORE.search(line))]
    after = [found[1] for line in said[at + 1 : at + 3] if (found := AFTER.search(line))]
    return tuple(dict.fromkeys([*before, end, *after]))[:SHOWN]


def objection_to(lines: Sequence[str], parameter: str) -> str:
    """The last complaint about a parameter, by PostgreSQL or Patroni; empty if there is none."""
    named = re.compile(
        rf"(?:WARNING|LOG|ERROR):\s+(.*\bparameter[ =\"'`]+{re.escape(parameter)}\b.*)",
        re.IGNORECASE,
    )
    against = re.compile(r"invalid|unrecognized|too (?:low|big)|out(?:side)? of|cannot|could not")
    found = (match[1] for line in reversed(lines) if (match := named.search(line)))
    return next((words for words in found if against.search(words)), "")


def read(platform: Platform, machine: str, service: str) -> list[str]:
    """The end of a service's log; empty if it cannot be read, since this only adds explanation."""
    with suppress(PgsteadError):
        return list(platform.reach(machine).logs(service, lines=LINES))
    return []
