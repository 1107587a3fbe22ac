"""Decides which alerts are due: when a problem begins, once a day, and when it is resolved. Pure.

A problem is known by what it is about (`problems.about`), since the figures in its words
change. Those that pass soon are never told.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, replace
from enum import Enum

from pgstead.agent.alerts.problems import A_DAY, about

LEADERLESS, NO_QUORUM, CUT_OFF = "leader", "quorum", "alone"
"""What the urgent problems are about. A member is `CUT_OFF` if it reaches too few of the others."""

SUCCESSION = "succession"
"""The subject of a cluster that waits for members before it promotes one. It is urgent too."""

ALERT_DELAY, URGENT_DELAY = 60.0, 15.0
"""Seconds that a problem must last to be told, and must be gone to be over. A member that restarts
is back sooner, and so is a leader after an ordinary failover."""

LONGEST_DELAY = 600.0
"""Seconds after which a problem is told even if a command may be its cause."""


class AlertKind(str, Enum):
    PROBLEM = "problem"
    REMINDER = "reminder"
    OVER = "over"
    EVENT = "event"
    TEST = "test"

    def __str__(self) -> str:
        return str(self.value)


@dataclass(frozen=True)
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


Remembered = Mapping[str, Known]
"""Problems by what they are about."""


@dataclass(frozen=True)
class Alert:
    """What to send; `subjects` are the problems that it tells of."""

    kind: AlertKind
    text: str
    subjects: tuple[str, ...] = ()


def remembered(
    memory: Remembered,
    problems: Iterable[str],
    now: float,
    excused: Callable[[str], float] | None = None,
) -> dict[str, Known]:
    """The memory after another look, which has seen these problems.

    `excused` gives the moment until which a subject's problem was to be expected.
    """
    seen = {about(one): str(one) for one in problems}
    found = dict(memory)
    for subject, text in seen.items():
        known = found.get(subject, Known(text, now))
        counts = max(known.since, excused(subject)) if excused else known.since
        lasts = now - counts >= _alert_delay(subject) or now - known.since >= LONGEST_DELAY
        due = known.due or lasts
        found[subject] = replace(known, text=text, due=due, gone=0.0)
    for subject, known in memory.items():
        if subject in seen or known.gone or _is_hidden(subject, seen):
            continue
        if known.due:
            found[subject] = replace(known, gone=now)
        else:
            del found[subject]
    return found


def _is_hidden(subject: str, seen: Iterable[str]) -> bool:
    """Whether it cannot be seen now: `postgres-1 disk /srv` while `postgres-1` is down."""
    return any(subject.startswith(f"{one} ") for one in seen)


def _alert_delay(subject: str) -> float:
    is_urgent = subject in (LEADERLESS, NO_QUORUM, CUT_OFF, SUCCESSION)
    return URGENT_DELAY if is_urgent else ALERT_DELAY


def due_alerts(stack: str, memory: Remembered, now: float) -> tuple[Alert, ...]:
    """What is to be told now: a message for each kind of news."""
    due: dict[AlertKind, dict[str, str]] = {}
    for subject, known in memory.items():
        kind = _news(subject, known, now)
        if kind is not None:
            due.setdefault(kind, {})[subject] = f"{stack}: {_news_words(kind, known)}"
    return tuple(
        Alert(kind, "\n".join(due[kind].values()), tuple(due[kind]))
        for kind in AlertKind
        if kind in due
    )


def _news(subject: str, known: Known, now: float) -> AlertKind | None:
    if known.gone:
        return AlertKind.OVER if now - known.gone >= _alert_delay(subject) else None
    if not known.told:
        return AlertKind.PROBLEM if known.due else None
    return AlertKind.REMINDER if now - known.told >= A_DAY else None


def _news_words(kind: AlertKind, known: Known) -> str:
    since = _utc(known.since)
    if kind is AlertKind.OVER:
        return f"over: {known.said or known.text} (from {since} to {_utc(known.gone)})"
    still = "still: " if kind is AlertKind.REMINDER else ""
    return f"{still}{known.text} (since {since})"


def event_alert(stack: str, events: Iterable[tuple[float, str, str]]) -> Alert:
    """The message about what was done: when, by which machine's agent, and what."""
    lines = (f"{stack}: {machine}: {text} (at {_utc(at)})" for at, machine, text in sorted(events))
    return Alert(AlertKind.EVENT, "\n".join(lines))


def _utc(moment: float) -> str:
    return time.strftime("%Y-%m-%d %H:%M:%S UTC", time.gmtime(moment))


def after_telling(memory: Remembered, message: Alert, now: float) -> dict[str, Known]:
    """The memory once a message was accepted, or another watcher has sent the same."""
    found = dict(memory)
    for subject in message.subjects:
        if message.kind is AlertKind.OVER:
            del found[subject]
        else:
            found[subject] = replace(found[subject], told=now, said=found[subject].text)
    return found
