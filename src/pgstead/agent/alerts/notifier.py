"""Keeps track of a stack's problems, across restarts and senders, and sends what is due."""

from __future__ import annotations

import hashlib
import json
import os
import threading
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass, field, fields, replace
from typing import Any, Optional
from urllib.parse import quote

from pgstead.agent.alerts.alertmanager import ABANDONED_SECONDS, RESEND_SECONDS, RESOLVED_SECONDS
from pgstead.agent.alerts.delivery import (
    DELIVERY_SECONDS,
    Recipient,
    Undelivered,
    call_heartbeat,
    deliver,
)
from pgstead.agent.alerts.news import (
    Alert,
    AlertKind,
    Incident,
    Known,
    after_telling,
    due_alerts,
    event_alert,
    has_ended,
    incident_of,
    problem_key,
    remembered,
    trial_alert,
)
from pgstead.agent.common.files import write_durably
from pgstead.agent.common.process import log_line
from pgstead.agent.common.user_data import IS_WHOLE
from pgstead.agent.common.wait import ask_all
from pgstead.agent.health.finding import PROBLEM, WARNING, Finding, stored_finding
from pgstead.agent.health.limits import A_DAY

FIRST_RETRY, LONGEST_RETRY = 10.0, 600.0
"""Seconds until a message that was not accepted is sent again: twice as many each time."""

HEARTBEAT_SECONDS = 57.0
"""With a look every 5 s, that is once a minute."""

EACH_CLUSTER = "{cluster}"
"""In the heartbeat's URL, it stands for the name of the cluster or server that calls."""

_MERGED_FOR = 2 * A_DAY
"""Seconds for which another sender's notes count. A problem that lasts is told again daily."""

_FLAGS = {"warning": "warnings", "shared": "shared"}
"""The fields of a known problem that are stored beside it, as lists of subjects."""


@dataclass(frozen=True)
class Notes:
    """What outlives a restart. Times are in seconds since 1970, 0 for never.

    `sent` is when a message was last accepted, `failure` why the last one was not, `failing` since
    when that is so, and `tried` when it was last tried. `ended` says when each problem was told to
    be over, and `events` up to when those of each machine were told. `sender` is the machine whose
    turn it is, and `met` are the subjects that were in order once. `test` is the outcome of the
    last `alerts test`, and `heartbeat` why the last heartbeat was not accepted.

    For Alertmanager, `resolved` are the problems whose end is still sent again, and `missed` says
    why some or all of its servers did not accept the last message.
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
    resolved: Mapping[str, Known] = field(default_factory=dict)
    missed: str = ""

    @classmethod
    def parse(cls, text: str) -> Notes:
        """Notes as `write` left them; empty ones from anything else."""
        try:
            said = json.loads(text)
            for name in ("known", "resolved"):
                problems = said.get(name, {}).items()
                for flag, listed in _FLAGS.items():
                    for subject, known in problems:
                        known[flag] = subject in said.get(f"{name} {listed}", ())
                said[name] = {subject: Known(**known) for subject, known in problems}
            return cls(**{one.name: said[one.name] for one in fields(cls) if one.name in said})
        except (ValueError, KeyError, TypeError, AttributeError):
            return cls()

    @property
    def text(self) -> str:
        """Earlier releases cannot read a problem with a further field."""
        notes = asdict(self)
        for name in ("known", "resolved"):
            problems = notes[name].items()
            for flag, listed in _FLAGS.items():
                notes[f"{name} {listed}"] = [key for key, known in problems if known.pop(flag)]
        return json.dumps(notes) + "\n"

    @property
    def lasting(self) -> tuple[Finding, ...]:
        """The known problems that are not gone."""
        return tuple(
            stored_finding(subject, known.text, WARNING if known.warning else PROBLEM)
            for subject, known in self.known.items()
            if not known.gone
        )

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
    urls = (recipient.webhook, recipient.heartbeat, *recipient.alertmanagers)
    meant = json.dumps([token, recipient.command, *urls])
    return f"{token} {hashlib.sha256(meant.encode()).hexdigest()[:16]}"


Turn = Callable[[], Optional[bool]]
"""Whether it is this process that sends; None while nobody can tell."""


@dataclass
class Teller:
    """Tells `recipient` about one stack when it is its `turn`; `file` has its notes.

    An agent tells only of its own `cluster`, which may be a standalone server.
    """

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
    cluster: str = ""
    record: Callable[[Incident], None] = lambda _: None
    """Gets each problem for the timeline when it is due, and when it is over."""
    _recorded: set[tuple[str, float, bool]] = field(default_factory=set, init=False)
    _began: float = field(default=0.0, init=False)
    _resent: float = field(default=float("-inf"), init=False)
    _saved: Notes | None = field(default=None, init=False)
    _beaten: float = field(default=float("-inf"), init=False)
    _unheard: str | None = field(default=None, init=False)

    def __post_init__(self) -> None:
        with suppress(OSError), open(self.file, encoding="utf-8") as opened:
            self.notes = Notes.parse(opened.read())
        self._saved, self._began = self.notes, self.clock()

    @property
    def _longest_pause(self) -> float:
        """An Alertmanager that comes back has forgotten its alerts, so it is tried more often."""
        return RESEND_SECONDS if self.recipient.alertmanagers else LONGEST_RETRY

    @property
    def lasting(self) -> tuple[Finding, ...]:
        """The problems that were there at the last look."""
        return self.notes.lasting

    def adopt(self, notes: Notes) -> None:
        """Go on with notes to which others have added; after their failure, wait as they would."""
        if notes.failure and notes.tried != self.notes.tried:
            pause = min(notes.tried - notes.failing + FIRST_RETRY, self._longest_pause)
            self._next, self._pause = notes.tried + pause, min(2 * pause, self._longest_pause)
        elif not notes.failure:
            self._next, self._pause = 0.0, FIRST_RETRY
        self.notes = notes

    def tell(
        self,
        problems: Iterable[str],
        events: Mapping[str, Sequence[Mapping[str, Any]]] | None = None,
        excused: Callable[[str], float] | None = None,
        *,
        sees_all: bool = True,
    ) -> None:
        """Take note of what is wrong now, and send what is due.

        `events` are what each machine's agent has done. For `excused` see `news.remembered`.
        Unless it `sees_all`, another sender may know more, and has the say on all other problems.
        """
        now = self.clock()
        known = remembered(self.notes.known, problems, now, excused)
        self._record_problems(known, now)
        self.notes = replace(self.notes, known=known)
        if not self.recipient.listens:
            lasting = {key: each for key, each in known.items() if not has_ended(key, each, now)}
            self.notes = replace(self.notes, known=lasting)
            self.notes, events = replace(self.notes, failure="", failing=0.0), None
        fresh = [
            (one["at"], machine, one["text"])
            for machine, each in (events or {}).items()
            for one in each
            if one["at"] > max(self.notes.events.get(machine, 0.0), now - A_DAY)
        ]
        due = [event_alert(self.stack, fresh, self.cluster)] if fresh else []
        if self.recipient.listens:
            due += due_alerts(self.stack, self.notes.known, now, self.cluster)
        turn = self.turn() if due else None
        for message in () if turn is None or (turn and self._waits(now)) else due:
            if turn and not self._send(message, now):
                break
            self._note_told(message, now)  # out of turn, the other one sends the same
            if message.kind is AlertKind.EVENT:
                last = {machine: at for at, machine, _ in sorted(fresh)}
                self.notes = replace(self.notes, events={**self.notes.events, **last})
            self.save()
        if self.recipient.alertmanagers:
            self._resend(now, sees_all=sees_all)
        else:
            # Only Alertmanager fails with nothing due, so no message may come to clear that.
            failure = "" if self.notes.missed else self.notes.failure
            failing = self.notes.failing if failure else 0.0
            self.notes = replace(
                self.notes, resolved={}, missed="", failure=failure, failing=failing
            )
        self.save()

    def _record_problems(self, memory: Mapping[str, Known], now: float) -> None:
        """Whether or not a receiver accepts the alert."""
        if IS_WHOLE:
            states = {
                (subject, known.since, has_ended(subject, known, now))
                for subject, known in memory.items()
                if known.due
            }
            if states <= self._recorded or self.turn():
                for subject, _, is_over in sorted(states - self._recorded):
                    key = problem_key(self.stack, self.cluster, subject)
                    self.record(incident_of(key, memory[subject], is_over=is_over))
                self._recorded = states

    def _waits(self, now: float) -> bool:
        return now < self._next <= now + 2 * LONGEST_RETRY

    def _resend(self, now: float, *, sees_all: bool) -> None:
        """Send Alertmanager all that fires, and what was resolved a short while ago."""
        notes = self.notes
        if self._waits(now) or (abs(now - self._resent) < RESEND_SECONDS and not notes.failure):
            return

        def key(subject: str) -> str:
            return problem_key(self.stack, self.cluster, subject)

        told = {subject: known for subject, known in notes.known.items() if known.told}
        # One that is not seen now may be from old notes, and long resolved by another sender.
        incidents = tuple(
            incident_of(key(subject), known, is_over=subject not in told)
            for subject, known in {**(notes.resolved if sees_all else {}), **told}.items()
            if subject not in told or not known.gone
        )
        # A process that has only just started has not seen every problem yet.
        knows_all = sees_all and now - self._began >= ABANDONED_SECONDS
        known_keys = frozenset(map(key, notes.known)) if knows_all else None
        message = Alert(AlertKind.REMINDER, "", (), incidents, self.cluster, known_keys)
        if self.turn() and not self._send(message, now):
            return
        recent = {
            subject: known
            for subject, known in notes.resolved.items()
            if now - known.gone < RESOLVED_SECONDS
        }
        self.notes, self._resent = replace(self.notes, resolved=recent), now

    def _note_told(self, message: Alert, now: float) -> None:
        known, over = self.notes.known, message.subjects if message.kind is AlertKind.OVER else ()
        ended = {one: max(now, known[one].told) for one in over}  # another clock may be ahead
        resolved = {**self.notes.resolved, **{subject: known[subject] for subject in over}}
        notes = replace(self.notes, known=after_telling(known, message, now), resolved=resolved)
        self.notes = notes.including(Notes(ended=ended), now)

    def _ask_servers(self, message: Alert) -> tuple[list[str], str]:
        """What those said that accepted the message, and why the others did not."""
        answers = ask_all(
            lambda server: self.send(server, self.stack, message),
            self.recipient.servers,
            4 * DELIVERY_SECONDS,
        )
        errors = [answer for answer in answers if isinstance(answer, Exception)]
        said = [answer or "" for answer in answers if not isinstance(answer, Exception)]
        # Each `send` has its own kind of error.
        return said, "; ".join(getattr(error, "message", str(error)) for error in errors)

    def _send(self, message: Alert, now: float) -> bool:
        accepted, why = self._ask_servers(message)
        if accepted and why and why != self.notes.missed:
            self.log(f"not sent to every server: {why}")
        self.notes = replace(self.notes, missed=why if self.recipient.alertmanagers else "")
        if not accepted:
            self.log(f"not sent: {why}; the next try is in {self._pause:.0f} s")
            since, tried = self.notes.failing or now, self.clock()
            self.notes = replace(self.notes, failure=why, failing=since, tried=tried)
            self._next = tried + self._pause
            self._pause = min(2 * self._pause, self._longest_pause)
            return False
        for line in message.text.splitlines():
            self.log(f"sent: {line}")
        sent = now if message.text else self.notes.sent
        self.notes = replace(self.notes, sent=sent, failure="", failing=0.0)
        self._next, self._pause = 0.0, FIRST_RETRY
        return True

    def _call_heartbeat(self) -> str:
        name = quote(self.cluster or self.stack, safe="")
        url = (self.recipient.heartbeat or "").replace(EACH_CLUSTER, name)
        return call_heartbeat(replace(self.recipient, heartbeat=url))

    def beat(self, *, leads: bool) -> None:
        """Call the heartbeat's URL if the cluster has a leader and it is time. It never waits."""

        def call() -> None:
            try:
                self._call_heartbeat()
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
        try:
            if request != request_for_test(request.partition(" ")[0], self.recipient):
                outcome["outdated"] = "yes"
            else:
                if self.recipient.listens:
                    outcome["said"] = self._send_test()
                if self.recipient.heartbeat and leads:
                    outcome["heartbeat"] = self._call_heartbeat()
                    self._unheard = ""
        except Undelivered as error:
            outcome["failure"] = str(error)
        self.notes = replace(self.notes, test=outcome)
        self.save()

    def _send_test(self) -> str:
        """Gives the answer. Raises `Undelivered` unless every server accepts it."""
        said, why = self._ask_servers(trial_alert(self.stack, self.clock(), self.cluster))
        if why or not said:
            raise Undelivered(why)
        self._next, self._resent = 0.0, float("-inf")  # what waits for a retry can go now
        return said[0]

    def save(self) -> None:
        """Write the notes, if they have changed."""
        if self.notes == self._saved:
            return
        self._saved = self.notes
        try:
            self.notes.write(self.file)
        except OSError as error:  # a full disk is to be told all the same
            self.log(f"cannot write {self.file}: {error.strerror}")
