"""Decides which alerts are due: when a problem begins, once a day, and when it is resolved. Pure.

A problem is known by what it is about (`clusters.condition.about`), since the figures in its words
change. Those that pass soon are never told.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from enum import StrEnum

from pgstead.clusters.condition import about

LEADER = "leader"
"""What the absence of a leader is about."""

PATIENCE, LEADERS_PATIENCE = 60.0, 15.0
"""Seconds that a problem must last to be told, and must be gone to be over. A member that restarts
is back sooner, and so is a leader after an ordinary failover."""

DAY = 24 * 3600.0
"""Seconds until somebody is reminded of a problem."""


class Kind(StrEnum):
    PROBLEM = "problem"
    REMINDER = "reminder"
    OVER = "over"
    TEST = "test"


@dataclass(frozen=True, slots=True)
class Known:
    """A problem that was seen. Times are in seconds since 1970.

    `text` is as it was seen last, and `said` as somebody was told. `due` means that it lasted long
    enough for that, `told` is when it last happened, and `gone` since when it is not seen any more;
    0 stands for never.
    """

    text: str
    since: float
    said: str = ""
    due: bool = False
    told: float = 0.0
    gone: float = 0.0


Memory = Mapping[str, Known]
"""Problems by what they are about."""


@dataclass(frozen=True, slots=True)
class Message:
    """What to send; `subjects` are the problems that it tells of."""

    kind: Kind
    text: str
    subjects: tuple[str, ...] = ()


def remembered(memory: Memory, problems: Iterable[str], now: float) -> dict[str, Known]:
    """The memory after another look, which has seen these problems."""
    seen = {about(one): str(one) for one in problems}
    found = dict(memory)
    for subject, text in seen.items():
        known = found.get(subject, Known(text, now))
        due = known.due or now - known.since >= _patience(subject)
        found[subject] = replace(known, text=text, due=due, gone=0.0)
    for subject, known in memory.items():
        if subject in seen or known.gone or _hidden(subject, seen):
            continue
        if known.due:
            found[subject] = replace(known, gone=now)
        else:
            del found[subject]
    return found


def _hidden(subject: str, seen: Iterable[str]) -> bool:
    """Whether it cannot be seen now: `postgres-1 disk /srv` while `postgres-1` is down."""
    return any(subject.startswith(f"{one} ") for one in seen)


def _patience(subject: str) -> float:
    return LEADERS_PATIENCE if subject == LEADER else PATIENCE


def messages(stack: str, memory: Memory, now: float) -> tuple[Message, ...]:
    """What is to be told now: a message for each kind of news."""
    due: dict[Kind, dict[str, str]] = {}
    for subject, known in memory.items():
        kind = _news(subject, known, now)
        if kind is not None:
            due.setdefault(kind, {})[subject] = f"{stack}: {_words(kind, known)}"
    return tuple(
        Message(kind, "\n".join(due[kind].values()), tuple(due[kind]))
        for kind in Kind
        if kind in due
    )


def _news(subject: str, known: Known, now: float) -> Kind | None:
    if known.gone:
        return Kind.OVER if now - known.gone >= _patience(subject) else None
    if not known.told:
        return Kind.PROBLEM if known.due else None
    return Kind.REMINDER if now - known.told >= DAY else None


def _words(kind: Kind, known: Known) -> str:
    since = _shown(known.since)
    if kind is Kind.OVER:
        return f"over: {known.said or known.text} (from {since} to {_shown(known.gone)})"
    still = "still: " if kind is Kind.REMINDER else ""
    return f"{still}{known.text} (since {since})"


def _shown(moment: float) -> str:
    return datetime.fromtimestamp(moment, UTC).strftime("%Y-%m-%d %H:%M:%S UTC")


def told(memory: Memory, message: Message, now: float) -> dict[str, Known]:
    """The memory once a message was accepted, or another watcher has sent the same."""
    found = dict(memory)
    for subject in message.subjects:
        if message.kind is Kind.OVER:
            del found[subject]
        else:
            found[subject] = replace(found[subject], told=now, said=found[subject].text)
    return found
