"""Decides which alerts are due: when a problem begins, once a day, and when it is resolved. Pure.

A problem is known by what it is about (`Finding.subject`), since the figures in its words
change. Those that pass soon are never told.
"""

from __future__ import annotations

import hashlib
import time
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, replace
from enum import Enum
from typing import Any
from urllib.parse import quote

from pgstead.agent.common.user_data import IS_WHOLE
from pgstead.agent.daemon.keys import TIMELINE_TASK
from pgstead.agent.health.finding import (
    DOWN,
    LEADERLESS,
    NO_BACKUP,
    NO_QUORUM,
    SUCCESSION,
    WARNING,
    Finding,
    as_finding,
)
from pgstead.agent.health.limits import A_DAY
from pgstead.agent.health.problems import IS_PAUSED, NO_STANDBY

CUT_OFF = "alone"
"""The subject of a member that reaches too few of the others."""

ALERT_DELAY, URGENT_DELAY = 60.0, 15.0
"""Seconds that a problem must last to be told, and must be gone to be over. A member that restarts
is back sooner, and so is a leader after an ordinary failover."""

LONGEST_DELAY = 600.0
"""Seconds after which a problem is told even if a command may be its cause."""

TEST_WORDS = "this is a test of pgstead's alerts"

_TOLD_TASKS = ("failover", "repair", TIMELINE_TASK)
"""What these have done is told."""

_LONGEST_KEY = 200
"""Characters. PagerDuty takes 255 as the key of an incident."""

_SHORT_SUBJECTS = {IS_PAUSED.subject: "paused", NO_STANDBY.subject: "synchronous-standby"}
"""For keys. In stored notes, these problems have their words as their subject."""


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
    0 stands for never. A `warning` that becomes a problem is told again. A `shared` one has taken
    several machines down.
    """

    text: str
    since: float
    said: str = ""
    due: bool = False
    told: float = 0.0
    gone: float = 0.0
    warning: bool = False
    shared: bool = False


Remembered = Mapping[str, Known]
"""Problems by what they are about."""


@dataclass(frozen=True)
class Incident:
    """A problem or an event as a receiver tracks it: by its `key`. `ended` is 0 while it lasts."""

    key: str
    text: str
    since: float
    ended: float = 0.0
    was_told: bool = True
    warning: bool = False

    @property
    def severity(self) -> str:
        return "warning" if self.warning else "critical"


@dataclass(frozen=True)
class Alert:
    """What to send; `subjects` are the problems that it tells of.

    It has an incident for each line of its text. `cluster` is the one whose agents send it. A
    sender that can see all problems gives their `known_keys`, so that others can be resolved.
    """

    kind: AlertKind
    text: str
    subjects: tuple[str, ...] = ()
    incidents: tuple[Incident, ...] = ()
    cluster: str = ""
    known_keys: frozenset[str] | None = None


def problem_key(stack: str, cluster: str, subject: str) -> str:
    """A problem's name for receivers: one word, which a shell leaves as it is.

    Receivers keep it, so it must be the same on every member and in every release.
    """
    origin = stack if cluster in ("", stack) else f"{stack}/{cluster}"
    words = (origin, *_SHORT_SUBJECTS.get(subject, subject).split(" "))
    key = ":".join(quote(word, errors="replace") for word in words)
    digest = hashlib.sha256(key.encode()).hexdigest()[:16]
    return key if len(key) <= _LONGEST_KEY else key[: _LONGEST_KEY - len(digest)] + digest


def incident_of(key: str, known: Known, *, is_over: bool) -> Incident:
    incident = Incident(key, known.text, known.since, warning=known.warning)
    over = replace(
        incident, text=known.said or known.text, ended=known.gone, was_told=bool(known.told)
    )
    return over if is_over else incident


def remembered(
    memory: Remembered,
    problems: Iterable[str],
    now: float,
    excused: Callable[[str], float] | None = None,
) -> dict[str, Known]:
    """The memory after another look, which has seen these problems.

    `excused` gives the moment until which a subject's problem was to be expected.
    """
    seen = {problem.subject: problem for problem in map(as_finding, problems)}
    if IS_WHOLE:
        placed = (_placed(problem, memory) for problem in seen.values())
        seen = {problem.subject: problem for problem in placed}
    covered = {subject for problem in seen.values() for subject in problem.covers}
    found = dict(memory)
    for subject, problem in seen.items():
        known = found.get(subject, Known(str(problem), now))
        # Receivers know an alert by its severity too, so one that was told is never lowered.
        warning = problem.severity is WARNING and (known.warning or not known.told)
        told = 0.0 if known.warning and not warning else known.told
        others = problem.covers if problem.check == DOWN else ()
        counts = max(known.since, min(map(excused, (subject, *others))) if excused else 0.0)
        counts = now if subject.endswith(NO_BACKUP) else counts  # the first one is under way
        lasts = now - counts >= _alert_delay(subject) or now - known.since >= LONGEST_DELAY
        found[subject] = Known(
            str(problem),
            known.since,
            known.said,
            known.due or lasts,
            told,
            warning=warning,
            shared=bool(others),
        )
    for subject, known in memory.items():
        if subject in seen or known.gone or _is_hidden(subject, seen):
            continue
        if not known.due:
            del found[subject]
        elif subject not in covered and not _is_hidden(subject, covered):
            found[subject] = replace(known, gone=now)
    return found


def _placed(problem: Finding, memory: Remembered) -> Finding:
    """A lost host has the subject of its first machine that had no problem of its own before.

    Under a key that a receiver already tracks, it would be taken for the same alert.
    """
    if problem.check != DOWN or not problem.covers:
        return problem
    names = (problem.subject, *problem.covers)
    kept = (name for name in names if name in memory and memory[name].shared)
    free = (name for name in names if name not in memory or not memory[name].due)
    name = next(kept, None) or next(free, problem.subject)
    return problem.but(machine=name, covers=tuple(other for other in names if other != name))


def _is_hidden(subject: str, seen: Iterable[str]) -> bool:
    """Whether it cannot be seen now: `postgres-1 disk /srv` while `postgres-1` is down."""
    return any(subject.startswith(f"{one} ") for one in seen)


def _alert_delay(subject: str) -> float:
    """One of several clusters has its name in front."""
    is_urgent = subject.split(" ", 1)[-1] in (LEADERLESS, NO_QUORUM, CUT_OFF, SUCCESSION)
    return URGENT_DELAY if is_urgent else ALERT_DELAY


def due_alerts(stack: str, memory: Remembered, now: float, cluster: str = "") -> tuple[Alert, ...]:
    """What is to be told now: a message for each kind of news."""
    due: dict[AlertKind, dict[str, Incident]] = {}
    for subject, known in memory.items():
        if kind := _news(subject, known, now):
            key, is_over = problem_key(stack, cluster, subject), kind is AlertKind.OVER
            due.setdefault(kind, {})[subject] = incident_of(key, known, is_over=is_over)
    return tuple(
        _message(kind, stack, cluster, due[kind].values(), due[kind])
        for kind in AlertKind
        if kind in due
    )


def has_ended(subject: str, known: Known, now: float) -> bool:
    """Whether it has been gone for long enough."""
    return bool(known.gone) and now - known.gone >= _alert_delay(subject)


def _news(subject: str, known: Known, now: float) -> AlertKind | None:
    if known.gone:
        return AlertKind.OVER if has_ended(subject, known, now) else None
    if not known.told:
        return AlertKind.PROBLEM if known.due else None
    return AlertKind.REMINDER if now - known.told >= A_DAY else None


def told_events(events: Iterable[Mapping[str, Any]]) -> list[Mapping[str, Any]]:
    """Those of an agent's or a command's events that are sent as alerts."""
    done = (event for event in events if event["kind"] == "done" and not event.get("quiet"))
    return [event for event in done if event["task"] in _TOLD_TASKS]


def event_alert(stack: str, events: Iterable[tuple[float, str, str]], cluster: str = "") -> Alert:
    """The message about what was done: when, by which machine's agent or command, and what."""
    incidents = (
        Incident(problem_key(stack, cluster, f"event {doer} {at:.3f}"), f"{doer}: {text}", at)
        for at, doer, text in sorted(events)
    )
    return _message(AlertKind.EVENT, stack, cluster, incidents)


def trial_alert(stack: str, now: float, cluster: str = "") -> Alert:
    """The message of `alerts test`. Each has a key of its own, or only the first would be news."""
    incident = Incident(problem_key(stack, cluster, f"test {now:.3f}"), TEST_WORDS, now)
    return _message(AlertKind.TEST, stack, cluster, [incident])


def _message(
    kind: AlertKind,
    stack: str,
    cluster: str,
    incidents: Iterable[Incident],
    subjects: Iterable[str] = (),
) -> Alert:
    incidents = tuple(incidents)
    # A program's error may have several lines.
    lines = (" ".join(f"{stack}: {_line(kind, incident)}".splitlines()) for incident in incidents)
    return Alert(kind, "\n".join(lines), tuple(subjects), incidents, cluster)


def _line(kind: AlertKind, incident: Incident) -> str:
    text, since = incident.text, _utc(incident.since)
    return {
        AlertKind.PROBLEM: f"{text} (since {since})",
        AlertKind.REMINDER: f"still: {text} (since {since})",
        AlertKind.OVER: f"over: {text} (from {since} to {_utc(incident.ended)})",
        AlertKind.EVENT: f"{text} (at {since})",
    }.get(kind, text)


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
