"""The sentinel's event log: what it saw, decided and did, one JSON document per line."""

from __future__ import annotations

import json
import os
import re
import sys
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import asdict, dataclass, field, replace
from datetime import UTC, datetime
from enum import StrEnum
from pathlib import Path

LONGEST = 1 << 20
"""Bytes after which a new log is started; the previous one is kept, ending in .1."""


class Kind(StrEnum):
    SEEN = "seen"
    DECIDED = "decided"
    DONE = "done"
    FAILED = "failed"


class Situation(StrEnum):
    """The state of the cluster that a `SEEN` event reports, where programs need to know it."""

    LEADS = "leads"
    NO_QUORUM = "no_quorum"
    PAUSED = "paused"
    HELD = "held"


@dataclass(frozen=True, slots=True)
class Event:
    """One event; `at` is ISO 8601 in UTC, with milliseconds.

    `detail` is etcd's error for `NO_QUORUM`, and the command that is at work for `HELD`.
    """

    at: str
    kind: Kind
    text: str
    situation: Situation | None = None
    detail: str = ""

    def line(self) -> str:
        """The event as a line of the log."""
        return json.dumps(asdict(self)) + "\n"


@dataclass(slots=True)
class Log:
    """A log file. What is seen again and again is written only once.

    A problem that is gone at the next look is not written at all, e.g. a leader that is a moment
    late. With `echo`, events also go to standard error, which is a service's log.
    """

    path: Path
    echo: bool = False
    _seen: str = field(default="", init=False)
    _doubted: bool = field(default=False, init=False)
    _first: Event | None = field(default=None, init=False)

    def seen(
        self,
        text: str,
        situation: Situation | None = None,
        detail: str = "",
        *,
        wrong: bool = False,
    ) -> None:
        """Log what is seen, unless it was logged last."""
        event = Event(_now(), Kind.SEEN, text, situation, detail)
        first, self._first = self._first, None
        doubted, self._doubted = self._doubted, wrong
        if wrong and not doubted:
            self._first = event
            return
        if wrong and first:
            self._tell(first)
        self._tell(event)

    def decided(self, text: str) -> None:
        """Log what is about to be done."""
        self._write(Kind.DECIDED, text)
        self._seen = ""

    def done(self, text: str) -> None:
        """Log what was done."""
        self._write(Kind.DONE, text)

    def failed(self, text: str) -> None:
        """Log what could not be done, and why."""
        self._write(Kind.FAILED, text)

    def _tell(self, event: Event) -> None:
        if event.text != self._seen:
            self._append(event)
            self._seen = event.text

    def _write(self, kind: Kind, text: str) -> None:
        self._append(Event(_now(), kind, text))

    def _append(self, event: Event) -> None:
        if self.echo:
            with suppress(OSError):
                sys.stderr.write(f"{event.at.replace('T', ' ')} {event.kind}: {event.text}\n")
        self.path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        flags = os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_CLOEXEC
        number = os.open(self.path, flags, 0o600)
        try:
            os.write(number, event.line().encode())
            long = os.fstat(number).st_size > LONGEST
        finally:
            os.close(number)
        if long:
            self.path.replace(self.path.with_suffix(".1"))


def _now() -> str:
    return datetime.now(UTC).isoformat(timespec="milliseconds")


_EARLIER_SENTENCES = {
    Situation.NO_QUORUM: "etcd has no quorum: (?P<detail>.*)",
    Situation.PAUSED: "Patroni is paused",
    Situation.HELD: "(?P<detail>.*) is changing the stack",
    Situation.LEADS: ".* leads",
}


def parse(lines: Iterable[str]) -> tuple[Event, ...]:
    """The events of a log's lines, without incomplete lines."""
    events = []
    for line in lines:
        try:
            fields = json.loads(line)
            event = Event(str(fields["at"]), Kind(fields["kind"]), str(fields["text"]))
        except ValueError, KeyError, TypeError:
            continue
        if "situation" not in fields and event.kind is Kind.SEEN:
            fields = _of_earlier_release(event.text)
        situation = next((known for known in Situation if known == fields.get("situation")), None)
        events.append(replace(event, situation=situation, detail=str(fields.get("detail", ""))))
    return tuple(events)


def _of_earlier_release(text: str) -> dict[str, str]:
    """Sentinels up to 0.3.0 log only the sentence, and run on until they are restarted."""
    for situation, pattern in _EARLIER_SENTENCES.items():
        if match := re.fullmatch(pattern, text, re.DOTALL):
            return {"situation": situation, **match.groupdict()}
    return {}
