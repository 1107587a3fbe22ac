"""Keeps track of a stack's problems, across restarts, and sends the alerts that are due."""

from __future__ import annotations

import json
import os
import sys
import time
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import asdict, dataclass, field, replace
from datetime import UTC, datetime
from pathlib import Path

from pgstead.alerts import news
from pgstead.alerts.news import Known, Message
from pgstead.alerts.sender import Recipient, send
from pgstead.clusters.condition import Problem
from pgstead.errors import PgsteadError
from pgstead.redaction import redact

RETRY, LONGEST_RETRY = 10.0, 600.0
"""Seconds until a message that was not accepted is sent again: twice as many each time."""


@dataclass(frozen=True, slots=True)
class Notes:
    """What outlives a restart. Times are in seconds since 1970, 0 for never.

    `sent` is when a message was last accepted, `failure` why the last one was not, and `failing`
    since when that is so.
    """

    known: Mapping[str, Known] = field(default_factory=dict)
    sent: float = 0.0
    failure: str = ""
    failing: float = 0.0

    @classmethod
    def parse(cls, text: str) -> Notes:
        """Notes as `write` left them; empty ones from anything else."""
        try:
            said = json.loads(text)
            known = {subject: Known(**one) for subject, one in said.pop("known").items()}
            return cls(known, **said)
        except (ValueError, KeyError, TypeError, AttributeError):
            return cls()

    def write(self, file: Path) -> None:
        """Replace the file. Raises `OSError`."""
        new = file.with_suffix(".new")
        flags = os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC
        with os.fdopen(os.open(new, flags, 0o600), "w", encoding="utf-8") as opened:
            opened.write(json.dumps(asdict(self)) + "\n")
        new.replace(file)


Turn = Callable[[], bool | None]
"""Whether it is this process that sends; None while nobody can tell."""


@dataclass(slots=True)
class Teller:
    """Tells `recipient` about one stack when it is its `turn`; `file` has its notes."""

    stack: str
    recipient: Recipient
    file: Path
    turn: Turn = lambda: True
    send: Callable[[Recipient, str, Message], None] = send
    clock: Callable[[], float] = time.time
    notes: Notes = field(default_factory=Notes)
    _next: float = 0.0
    _pause: float = RETRY

    def __post_init__(self) -> None:
        with suppress(OSError):
            self.notes = Notes.parse(self.file.read_text(encoding="utf-8"))

    @property
    def lasting(self) -> tuple[str, ...]:
        """The problems that were there at the last look."""
        known = self.notes.known.items()
        return tuple(Problem(one.text, subject) for subject, one in known if not one.gone)

    def tell(self, problems: Iterable[str]) -> None:
        """Take note of what is wrong now, and send what is due."""
        before, now = self.notes, self.clock()
        self._note(news.remembered(before.known, problems, now))
        due = news.messages(self.stack, self.notes.known, now)
        turn = self.turn() if due else None
        if turn is False:  # the other one sends the same
            for message in due:
                self._note(news.told(self.notes.known, message, now))
        elif turn and not now < self._next <= now + LONGEST_RETRY:
            all(self._send(message, now) for message in due)  # until one is not accepted
        if self.notes != before:
            self._save()

    def _note(self, known: Mapping[str, Known]) -> None:
        self.notes = replace(self.notes, known=known)

    def _send(self, message: Message, now: float) -> bool:
        try:
            self.send(self.recipient, self.stack, message)
        except PgsteadError as error:
            log(f"not sent: {error.message}; the next try is in {self._pause:.0f} s")
            since = self.notes.failing or now
            self.notes = replace(self.notes, failure=error.message, failing=since)
            self._next = self.clock() + self._pause
            self._pause = min(2 * self._pause, LONGEST_RETRY)
            return False
        for line in message.text.splitlines():
            log(f"sent: {line}")
        self._note(news.told(self.notes.known, message, now))
        self.notes = replace(self.notes, sent=now, failure="", failing=0.0)
        self._next, self._pause = 0.0, RETRY
        return True

    def _save(self) -> None:
        try:
            self.notes.write(self.file)
        except OSError as error:  # a full disk is to be told all the same
            log(f"cannot write {self.file}: {error.strerror}")


def log(text: str) -> None:
    """A line of the service's log."""
    stamp = datetime.now(UTC).isoformat(timespec="seconds")
    sys.stderr.write(f"{stamp} {redact(text)}\n")
    sys.stderr.flush()
