"""Keeps track of a stack's problems, across restarts and senders, and sends what is due."""

from __future__ import annotations

import hashlib
import json
import os
import sys
import threading
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass, field, fields, replace
from typing import Any, Optional

from pgstead.agent.alerts.delivery import Recipient, Undelivered, call_heartbeat, deliver
from pgstead.agent.alerts.news import (
    Alert,
    AlertKind,
    Known,
    after_telling,
    due_alerts,
    event_alert,
    remembered,
)
from pgstead.agent.alerts.problems import A_DAY, Problem
from pgstead.agent.common.files import write_durably

FIRST_RETRY, LONGEST_RETRY = 10.0, 600.0
"""Seconds until a message that was not accepted is sent again: twice as many each time."""

HEARTBEAT_SECONDS = 57.0
"""With a look every 5 s, that is once a minute."""

TEST_WORDS = "this is a test of pgstead's alerts"

_MERGED_FOR = 2 * A_DAY
"""Seconds for which another sender's notes count. A problem that lasts is told again daily."""


@dataclass(frozen=True)
class Notes:
    """What outlives a restart. Times are in seconds since 1970, 0 for never.

    `sent` is when a message was last accepted, `failure` why the last one was not, `failing` since
    when that is so, and `tried` when it was last tried. `ended` says when each problem was told to
    be over, and `events` up to when those of each machine were told. `sender` is the machine whose
    turn it is, and `met` are the subjects that were in order once. `test` is the outcome of the
    last `alerts test`, and `heartbeat` why the last heartbeat was not accepted.
    """

    known: Mapping[str, Known] = field(default_factory=dict)
    sent: float = 0.0
    failure: str = ""
    failing: float = 0.0
    tried: float = 0.0
    ended: Mapping[str, float] = field(default_factory=dict)
    events: Mapping[str, float] = field(default_factory=dict)
    sender: str = ""
    met: list[str] = field(default_factory=list)
    test: Mapping[str, str] = field(default_factory=dict)
    heartbeat: str = ""

    @classmethod
    def parse(cls, text: str) -> Notes:
        """Notes as `write` left them; empty ones from anything else."""
        try:
            said = json.loads(text)
            known = {subject: Known(**one) for subject, one in said.pop("known").items()}
            return cls(
                known, **{one.name: said[one.name] for one in fields(cls) if one.name in said}
            )
        except (ValueError, KeyError, TypeError, AttributeError):
            return cls()

    @property
    def text(self) -> str:
        return json.dumps(asdict(self)) + "\n"

    def write(self, file: str | os.PathLike[str]) -> None:
        """Replace the file. Raises `OSError`."""
        write_durably(file, self.text, only_writer=True)

    def including(self, other: Notes, now: float) -> Notes:
        """These notes, and what was told according to the `other` ones."""
        ended = {
            subject: at
            for subject, at in _latest_of(self.ended, other.ended).items()
            if now - at < 2 * _MERGED_FOR
        }
        known = dict(self.known)
        for subject, one in other.known.items():
            own = known[subject].told if subject in known else 0.0
            if one.told > max(own, ended.get(subject, 0.0), now - _MERGED_FOR):
                known[subject] = one
        for subject, one in list(known.items()):
            if (one.told or one.since) <= ended.get(subject, -1.0):
                del known[subject]
        return replace(
            self,
            known=known,
            ended=ended,
            sent=max(self.sent, other.sent),
            events=_latest_of(self.events, other.events),
        )


def _latest_of(one: Mapping[str, float], other: Mapping[str, float]) -> dict[str, float]:
    return {**one, **{key: max(at, one.get(key, at)) for key, at in other.items()}}


def request_for_test(token: str, recipient: Recipient) -> str:
    """What `alerts test` leaves for the sender. It shows whether both mean the same recipient."""
    meant = json.dumps([token, recipient.command, recipient.webhook, recipient.heartbeat])
    return f"{token} {hashlib.sha256(meant.encode()).hexdigest()[:16]}"


def log_line(text: str) -> None:
    """A line of the service's log."""
    with suppress(OSError):
        sys.stderr.write(f"{time.strftime('%Y-%m-%dT%H:%M:%S+00:00', time.gmtime())} {text}\n")
        sys.stderr.flush()


Turn = Callable[[], Optional[bool]]
"""Whether it is this process that sends; None while nobody can tell."""


@dataclass
class Teller:
    """Tells `recipient` about one stack when it is its `turn`; `file` has its notes."""

    stack: str
    recipient: Recipient
    file: str | os.PathLike[str]
    turn: Turn = lambda: True
    send: Callable[[Recipient, str, Alert], str | None] = deliver
    clock: Callable[[], float] = time.time
    notes: Notes = field(default_factory=Notes)
    _next: float = 0.0
    _pause: float = FIRST_RETRY
    log: Callable[[str], None] = log_line
    _saved: Notes | None = field(default=None, init=False)
    _beaten: float = field(default=float("-inf"), init=False)
    _unheard: str | None = field(default=None, init=False)

    def __post_init__(self) -> None:
        with suppress(OSError), open(self.file, encoding="utf-8") as opened:
            self.notes = Notes.parse(opened.read())
        self._saved = self.notes

    @property
    def lasting(self) -> tuple[str, ...]:
        """The problems that were there at the last look."""
        known = self.notes.known.items()
        return tuple(Problem(one.text, subject) for subject, one in known if not one.gone)

    def adopt(self, notes: Notes) -> None:
        """Go on with notes to which others have added; after their failure, wait as they would."""
        if notes.failure and notes.tried != self.notes.tried:
            pause = min(notes.tried - notes.failing + FIRST_RETRY, LONGEST_RETRY)
            self._next, self._pause = notes.tried + pause, min(2 * pause, LONGEST_RETRY)
        elif not notes.failure:
            self._next, self._pause = 0.0, FIRST_RETRY
        self.notes = notes

    def tell(
        self,
        problems: Iterable[str],
        events: Mapping[str, Sequence[Mapping[str, Any]]] | None = None,
        excused: Callable[[str], float] | None = None,
    ) -> None:
        """Take note of what is wrong now, and send what is due.

        `events` are what each machine's agent has done. For `excused` see `news.remembered`.
        """
        now = self.clock()
        known = remembered(self.notes.known, problems, now, excused)
        self.notes = replace(self.notes, known=known if self.recipient.listens else {})
        if not self.recipient.listens:
            self.notes, events = replace(self.notes, failure="", failing=0.0), None
        fresh = [
            (one["at"], machine, one["text"])
            for machine, each in (events or {}).items()
            for one in each
            if one["at"] > max(self.notes.events.get(machine, 0.0), now - A_DAY)
        ]
        due = [event_alert(self.stack, fresh)] if fresh else []
        due += due_alerts(self.stack, self.notes.known, now)
        turn = self.turn() if due else None
        waits = now < self._next <= now + 2 * LONGEST_RETRY
        for message in () if turn is None or (turn and waits) else due:
            if turn and not self._send(message, now):
                break
            self._note_told(message, now)  # out of turn, the other one sends the same
            if message.kind is AlertKind.EVENT:
                last = {machine: at for at, machine, _ in sorted(fresh)}
                self.notes = replace(self.notes, events={**self.notes.events, **last})
            self.save()
        self.save()

    def _note_told(self, message: Alert, now: float) -> None:
        known, over = self.notes.known, message.subjects if message.kind is AlertKind.OVER else ()
        ended = {one: max(now, known[one].told) for one in over}  # another clock may be ahead
        notes = replace(self.notes, known=after_telling(known, message, now))
        self.notes = notes.including(Notes(ended=ended), now)

    def _send(self, message: Alert, now: float) -> bool:
        try:
            self.send(self.recipient, self.stack, message)
        except Exception as error:  # noqa: BLE001 - each `send` has its own kind
            why = getattr(error, "message", str(error))
            self.log(f"not sent: {why}; the next try is in {self._pause:.0f} s")
            since = self.notes.failing or now
            self.notes = replace(self.notes, failure=why, failing=since, tried=self.clock())
            self._next = self.clock() + self._pause
            self._pause = min(2 * self._pause, LONGEST_RETRY)
            return False
        for line in message.text.splitlines():
            self.log(f"sent: {line}")
        self.notes = replace(self.notes, sent=now, failure="", failing=0.0)
        self._next, self._pause = 0.0, FIRST_RETRY
        return True

    def beat(self, *, leads: bool) -> None:
        """Call the heartbeat's URL if the cluster has a leader and it is time. It never waits."""

        def call() -> None:
            try:
                call_heartbeat(self.recipient)
                self._unheard = ""
            except Undelivered as error:
                self.log(f"no heartbeat: {error}")
                self._unheard = str(error)

        if not self.recipient.heartbeat:
            self._unheard = ""
        elif leads and time.monotonic() - self._beaten >= HEARTBEAT_SECONDS and self.turn():
            self._beaten = time.monotonic()
            threading.Thread(target=call, daemon=True).start()
        outcome = self._unheard
        if outcome is not None:
            self.notes, self._unheard = replace(self.notes, heartbeat=outcome), None
            self.save()

    def test(self, request: str, machine: str, *, leads: bool) -> None:
        """Send the test message that `request_for_test` asks for, once, and note the outcome."""
        if not request or request == self.notes.test.get("request"):
            return
        outcome = {"request": request, "machine": machine}
        message = Alert(AlertKind.TEST, f"{self.stack}: {TEST_WORDS}")
        try:
            if request != request_for_test(request.partition(" ")[0], self.recipient):
                outcome["outdated"] = "yes"
            else:
                if self.recipient.listens:
                    outcome["said"] = self.send(self.recipient, self.stack, message) or ""
                    self._next = 0.0  # what waits for a retry can go now
                if self.recipient.heartbeat and leads:
                    outcome["heartbeat"] = call_heartbeat(self.recipient)
                    self._unheard = ""
        except Exception as error:  # noqa: BLE001 - as above
            outcome["failure"] = getattr(error, "message", str(error))
        self.notes = replace(self.notes, test=outcome)
        self.save()

    def save(self) -> None:
        """Write the notes, if they have changed."""
        if self.notes == self._saved:
            return
        self._saved = self.notes
        try:
            self.notes.write(self.file)
        except OSError as error:  # a full disk is to be told all the same
            self.log(f"cannot write {self.file}: {error.strerror}")
