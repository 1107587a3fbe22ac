"""The result of a check, as `status`, the console, `pgstead-host` and the alerts all have it."""

from __future__ import annotations

from enum import Enum
from typing import Any

from pgstead.agent.common.units import rough_span


class Severity(str, Enum):
    """A problem makes `status` fail. Problems and warnings are sent as alerts; notices are not."""

    PROBLEM = "problem"
    WARNING = "warning"
    NOTICE = "notice"


PROBLEM, WARNING, NOTICE = Severity

# The checks that other code asks for by name. Most are parts of subjects too, so they never change.
DOWN, CRASH, START, DISK, MEMORY = "down", "crash", "start", "disk", "memory"
AGENT_CHECK, TAKEOVER, BACKUPS, LOST = "agent", "takeover", "backups", "lost"
PASSWORD, UNCHECKED, STACK_STOPPED = "password", "unchecked", "stopped"
LEADERLESS, NO_QUORUM, SUCCESSION = "leader", "quorum", "succession"
NO_BACKUP = "none-yet"

_IN_SERVER = "checks"
"""Follows the machine's name in the subject of a finding inside its server."""


class Finding(str):
    """Something that is wrong, or worth knowing. As a string it is the sentence `TEXT; HINT`.

    `check` names the check that found it, `text` says what was found, and `hint` what to do.
    `machine` or `cluster` is where it was found; both are empty if it concerns the whole stack.
    `in_server` tells that it was found inside PostgreSQL or the pooler. `host` is that of the
    machine. It `covers` the subjects of what follows from it: those are neither new nor over.

    `key` tells it from the other findings there, and is the `check` unless one is given. With the
    place in front, it is the `subject`, which stays the same while the figures in the text change.
    Stored notes and the receivers of alerts know a problem by it, so no release may change it.
    """

    __slots__ = (
        "check",
        "cluster",
        "covers",
        "hint",
        "host",
        "in_server",
        "key",
        "machine",
        "severity",
        "text",
    )
    check: str
    machine: str
    cluster: str
    severity: Severity
    text: str
    hint: str
    key: str
    in_server: bool
    host: str
    covers: tuple[str, ...]

    def __new__(  # noqa: PYI034 - Python 3.9 has no Self
        cls,
        text: str,
        check: str = "",
        hint: str = "",
        *,
        key: str | None = None,
        machine: str = "",
        cluster: str = "",
        severity: Severity = PROBLEM,
        in_server: bool = False,
        host: str = "",
        covers: tuple[str, ...] = (),
    ) -> Finding:
        """A problem, unless it has another `severity`."""
        made = super().__new__(cls, f"{text}; {hint}" if hint else text)
        made.text, made.check, made.hint, made.severity = text, check, hint, severity
        made.machine, made.cluster, made.in_server = machine, cluster, in_server
        made.key = check if key is None else key
        made.host, made.covers = host, covers
        return made

    @property
    def subject(self) -> str:
        """Its name in stored notes and in the keys of alerts, such as `postgres-1 disk /srv`."""
        parts = (self.machine or self.cluster, _IN_SERVER if self.in_server else "", self.key)
        return " ".join(filter(None, parts)) or str(self)

    def but(self, **changes: Any) -> Finding:
        """The same, with other values of these fields."""
        return Finding(**{**{name: getattr(self, name) for name in Finding.__slots__}, **changes})

    def aged(self, seconds: float | None) -> Finding:
        """The same, as an agent found it so long ago; None for one that was found just now."""
        if seconds is None:
            return self
        return self.but(text=f"{self.text} (seen by an agent {rough_span(seconds)} ago)")

    def on(self, *machines: str, in_server: bool = False) -> Finding:
        """The same, as found on these machines. The text names all, and `machine` is the first."""
        text = f"{', '.join(machines)}: {self.text}"
        return self.but(text=text, machine=machines[0], cluster="", in_server=in_server)


def as_finding(given: str, severity: Severity = PROBLEM) -> Finding:
    """Programs that were written against earlier releases give plain sentences."""
    return given if isinstance(given, Finding) else Finding(given, severity=severity)


def about(problem: str) -> str:
    """The subject of a finding. A plain sentence is its own subject."""
    return as_finding(problem).subject


def stored_finding(subject: str, sentence: str, severity: Severity = PROBLEM) -> Finding:
    """A finding from notes or from another agent, which keep only these two in every release.

    This is the only place that takes a subject apart. Most subjects begin with a machine or a
    cluster, and go on with the check. Of the others only the subject itself is meaningful.
    """
    place, _, key = subject.partition(" ")
    check, _, rest = key.partition(" ")
    if place == LOST:
        return Finding(sentence, LOST, key=subject)
    if check == _IN_SERVER:
        return Finding(sentence, key=rest, machine=place, in_server=True, severity=severity)
    # The problems of a second repository have `backups-second`.
    check = check.partition("-")[0] or DOWN
    return Finding(sentence, check, key=key, machine=place, severity=severity)
