"""The keepers: the machines that store a state. Their answers, their quorum, and their lock.

Each runs `agent/state/keeper.sh`. The lock is a lease that one thread for each keeper renews. The
same threads deliver new copies, so that a keeper that hangs does not delay the others.
"""

from __future__ import annotations

import json
import math
import re
import secrets
import threading
import time
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import starmap

from pgstead import deadline
from pgstead.computer import seconds_since_boot
from pgstead.engine.state.copies import Copy, read_copy
from pgstead.engine.state.lock import Holder
from pgstead.errors import PgsteadError, Unreachable, as_pgstead_error
from pgstead.waiting import in_background, waiting_for

LEASE_SECONDS = 60
"""How long the lock of a command that was killed keeps other computers out."""

RENEW_SECONDS = 15.0

GRACE_SECONDS = 2.0
"""How long the slower keepers may take once enough have answered."""

RELEASE_SECONDS = 10.0

LOOK_SECONDS = 10.0
"""How long a read-only command waits for the machines, if it has a working copy."""

FRESH_SECONDS = 5.0
"""How long the keepers' answers about a lock are cached."""

STORE_SECONDS = 300.0
"""Longer than any transport waits by itself."""

# Searched for, since a login's start-up files may print something first.
_ANSWER = re.compile(r"(?m)^(\d+) (\S+) (held|expired|released) ?(.*)\n((?s:.*))")

Send = Callable[[Sequence[str], str], str]
"""Runs keeper.sh on one machine, with these arguments and this standard input. Returns its output,
or raises `PgsteadError`."""


@dataclass(frozen=True, slots=True)
class Answer:
    """A keeper's answer: the last holder of its lock, and the `text` of its copy of the state."""

    epoch: int
    token: str
    lock_status: str
    holder: Holder | None
    text: str = field(repr=False)

    @property
    def copy(self) -> Copy | None:
        """The keeper's copy; None if it has none, or a damaged one."""
        return read_copy(self.text)

    def grants(self, token: str) -> bool:
        """Whether the lock is held with that token."""
        return (self.token, self.lock_status) == (token, "held")


Answers = Mapping[str, Answer | PgsteadError]


def ask(send: Send, arguments: Sequence[str], text: str = "") -> Answer | PgsteadError:
    """A keeper's answer, or why there is none."""
    try:
        match = _ANSWER.search(send(arguments, text))
    except Exception as error:  # noqa: BLE001 - it runs in a thread that others wait for
        return as_pgstead_error(error)
    if match is None:
        return PgsteadError("a machine's answer about the state cannot be read")
    epoch, token, lock_status, holder_json, copy_text = match.groups()
    holder = None
    with suppress(ValueError, KeyError, TypeError):
        holder = Holder.from_dict(json.loads(holder_json))
    return Answer(int(epoch), token, lock_status, holder, copy_text)


def ask_all(
    keepers: Mapping[str, Send],
    arguments: Sequence[str],
    *,
    enough: Callable[[Answers], bool] = lambda _: False,
    seconds: float = STORE_SECONDS,
) -> Answers:
    """Ask all keepers in parallel.

    Once `enough` have answered, the others get `GRACE_SECONDS` more. A keeper that has not answered
    by then, after `seconds`, or by the caller's deadline counts as unreachable.
    """
    replies: dict[str, Answer | PgsteadError] = {}
    changed = threading.Condition()

    def ask_keeper(name: str) -> None:
        answer = ask(keepers[name], arguments)
        with changed:
            replies[name] = answer
            changed.notify_all()

    def answers_so_far() -> Answers:
        late = "gave no answer in time"
        return {name: replies.get(name) or Unreachable(f"{name} {late}") for name in keepers}

    for name in keepers:
        deadline.Question(partial(ask_keeper, name))

    def wait_for(condition: Callable[[], bool], longest: float) -> bool:
        end = time.monotonic() + longest
        while not condition() and (rest := min(end - time.monotonic(), deadline.left())) > 0:
            changed.wait(rest)
        return condition()

    with changed, waiting_for("the machines that keep the state", seconds):
        if wait_for(lambda: len(replies) == len(keepers) or enough(answers_so_far()), seconds):
            wait_for(lambda: len(replies) == len(keepers), GRACE_SECONDS)
        return answers_so_far()


def answered(answers: Answers) -> dict[str, Answer]:
    """The answers that are not errors, by keeper."""
    return {name: answer for name, answer in answers.items() if isinstance(answer, Answer)}


def is_quorum(subset: Collection[str], keepers: Collection[str]) -> bool:
    """More than half, or half including the first by name: any two quorums share a keeper."""
    twice, total = 2 * len(set(subset) & set(keepers)), len(keepers)
    return twice > total or (twice == total and (not keepers or min(keepers) in subset))


def newest_copy(answers: Answers) -> Copy | None:
    """The latest copy of the lineage that most keepers have."""
    copies = [answer.copy for answer in answered(answers).values()]
    intact = [copy for copy in copies if copy is not None]
    lineages = [copy.version.lineage for copy in intact]
    return max(
        intact,
        key=lambda copy: (
            lineages.count(copy.version.lineage),
            copy.version.lineage,
            copy.version.serial,
        ),
        default=None,
    )


def covers_latest_write(answers: Answers) -> bool:
    """Whether it is certain that no unreachable keeper has a later version than `newest_copy`.

    A write reaches a quorum, but a keeper without a copy may have lost it. A keeper that is not
    among the answers was removed from the stack file.
    """
    replies = answered(answers)
    if not is_quorum(replies, answers):
        return False
    copy = newest_copy(answers)
    silent = (answers.keys() - replies.keys()) & set(copy.keepers if copy else ())
    if copy is None or not silent:
        return True
    empty = {name for name, answer in replies.items() if answer.copy is None}
    return not is_quorum(silent | empty, copy.keepers)


def released_tokens(answers: Answers) -> set[str]:
    """The tokens of finished commands; a keeper that was down may still show one as held."""
    return {
        answer.token for answer in answered(answers).values() if answer.lock_status == "released"
    }


def active_lock(answers: Answers, stale: Collection[str] = ()) -> Answer | None:
    """An answer that shows the lock as held, other than with a `stale` token."""
    ended = released_tokens(answers) | set(stale)
    held = (answer for answer in answered(answers).values() if answer.lock_status == "held")
    return next((answer for answer in held if answer.token not in ended), None)


@dataclass
class _Link:
    """The lease holder's way to one keeper, and that keeper's last answer."""

    send: Send
    round: int = 0
    answer: Answer | PgsteadError | None = None
    asked_at: float = -math.inf
    ended: bool = False


class Lease:
    """The lock on the keepers, from `take` to `end`. Safe to use from several threads."""

    def __init__(self, token: str, epoch: int, holder: Holder, stale: Collection[str]) -> None:
        self.token, self.epoch = token, epoch
        holder_json = json.dumps(holder.as_dict())
        self._arguments = (token, str(epoch), str(LEASE_SECONDS), holder_json, *stale)
        self._links: dict[str, _Link] = {}
        self._changed = threading.Condition()
        self._copy: Copy | None = None
        self._round = 0
        self._last_verb = ""
        self._silent: Collection[str] = ()

    def take(self, keepers: Mapping[str, Send], alive: Collection[str]) -> Answers:
        """Ask the keepers that are `alive` for the lock; returns their answers, with their copies.

        The first keeper is asked alone, so that of two competing commands one gets all keepers, and
        the other gets none.
        """
        arguments, began = ("lock", *self._arguments), seconds_since_boot()
        order, self._silent = sorted(alive), keepers.keys() - alive
        answers = {name: ask(keepers[name], arguments) for name in order[:1]}
        if all(answer.grants(self.token) for answer in answered(answers).values()):
            answers |= ask_all({name: keepers[name] for name in order[1:]}, arguments)
        with self._changed:
            for name, answer in answers.items():
                self._start_link(name, _Link(keepers[name], answer=answer, asked_at=began))
        return answers

    def confirm(self, keepers: Mapping[str, Send], copy: Copy | None, *, patient: bool) -> None:
        """Renew the lock on these keepers, and deliver a new copy; returns when a quorum has it.

        Without a quorum it returns when all keepers have answered or failed. Only if it is
        `patient` does it wait for keepers that had failed before.
        """
        with self._changed:
            self._copy = copy or self._copy
            self._round += 1
            for name in self._links.keys() - keepers.keys():
                self._links.pop(name).ended = True
            for name in keepers.keys() - self._links.keys():
                self._start_link(name, _Link(keepers[name]))
            self._changed.notify_all()
            wanted = self._round

            def is_over() -> bool:
                waiting = [link for link in self._links.values() if link.round < wanted]
                awaited = [link for link in waiting if patient or not _has_failed(link)]
                return not awaited or is_quorum(self._confirming_keepers(wanted), self._links)

            with waiting_for("the machines to store the state", STORE_SECONDS):
                self._changed.wait_for(is_over, STORE_SECONDS)

    def is_confirmed(self) -> bool:
        """Whether a quorum has the latest copy, and the lease lasts until the next renewal."""
        with self._changed:
            return is_quorum(self._confirming_keepers(self._round), self._links)

    def is_taken_away(self) -> bool:
        """Whether there is no quorum, and a keeper has given the lock to another command."""
        with self._changed:
            links = self._links.items()
            answers = answered({name: link.answer for name, link in links if link.answer})
            refused = any(not answer.grants(self.token) for answer in answers.values())
            return refused and not self.is_confirmed()

    def failures(self) -> dict[str, PgsteadError]:
        """The error of each keeper whose last request failed."""
        with self._changed:
            answers = {name: link.answer for name, link in self._links.items()}
        return {name: error for name, error in answers.items() if isinstance(error, PgsteadError)}

    def end(self, *, remove: bool = False) -> None:
        """Release the lock once the reachable keepers have the latest copy, or `remove` theirs.

        A release does not wait for a keeper that has been silent since before `take`: the sentinel
        locks for each step against a frozen machine, and its own lease would expire meanwhile.
        """

        def is_over(name: str, link: _Link) -> bool:
            is_silent = name in self._silent and link.answer is None and not remove
            return link.ended or _has_failed(link) or is_silent

        with self._changed:
            self._last_verb = "remove" if remove else "release"
            self._changed.notify_all()
            with waiting_for("the machines to release the lock", RELEASE_SECONDS):
                links = self._links.items()
                self._changed.wait_for(lambda: all(starmap(is_over, links)), RELEASE_SECONDS)

    def _confirming_keepers(self, since: int) -> list[str]:
        return [
            name
            for name, link in self._links.items()
            if isinstance(link.answer, Answer)
            and link.answer.grants(self.token)
            and link.round >= since
            and seconds_since_boot() - link.asked_at < LEASE_SECONDS - RENEW_SECONDS
        ]

    def _start_link(self, name: str, link: _Link) -> None:
        self._links[name] = link
        threading.Thread(target=self._renew, args=(link,), name="keeper", daemon=True).start()

    @in_background()
    def _renew(self, link: _Link) -> None:
        while True:
            with self._changed:
                self._changed.wait_for(
                    lambda: link.ended or self._last_verb or link.round < self._round, RENEW_SECONDS
                )
                round_number, copy, last_verb, began = (
                    self._round,
                    self._copy,
                    self._last_verb,
                    seconds_since_boot(),
                )
            if link.ended:
                return
            answer = link.answer
            if not last_verb or (last_verb == "release" and _lacks_copy(answer, copy)):
                answer = self._deliver(link, copy)
            if last_verb:
                ask(link.send, (last_verb, self.token))
            with self._changed:
                link.round, link.answer, link.asked_at = round_number, answer, began
                link.ended |= bool(last_verb)
                self._changed.notify_all()

    def _deliver(self, link: _Link, copy: Copy | None) -> Answer | PgsteadError:
        """Renew the lock, with the copy if the keeper lacks it: it may have lost it meanwhile."""
        if copy is None or not _lacks_copy(link.answer, copy):
            answer = ask(link.send, ("renew", *self._arguments))
            if copy is None or not isinstance(answer, Answer) or not _lacks_copy(answer, copy):
                return answer
        return ask(link.send, ("put", *self._arguments), copy.text)


class NumberedLock:
    """One of the keepers' further locks. Implements `lock.Locking`, and `lock.Lock` once taken.

    It only shows that a command runs, so one keeper is enough. It is taken only by the holder of
    the stack's lock.
    """

    def __init__(self, keepers: Callable[[], Mapping[str, Send]], number: str) -> None:
        self._keepers, self._number = keepers, number
        self._lease: Lease | None = None
        self._answers: Answers = {}
        self._asked_at = -math.inf

    def _senders(self) -> dict[str, Send]:
        def numbered(send: Send, arguments: Sequence[str], text: str) -> str:
            return send((f"{arguments[0]}:{self._number}", *arguments[1:]), text)

        return {name: partial(numbered, send) for name, send in self._keepers().items()}

    def _read(self) -> Answers:
        senders = self._senders()
        self._answers = ask_all(
            senders,
            ("read",),
            enough=lambda answers: is_quorum(answered(answers), senders),
            seconds=LOOK_SECONDS,
        )
        self._asked_at = time.monotonic()
        return self._answers

    def take(self, holder: Holder) -> NumberedLock | None:
        """Take it from whoever had it before; None if no keeper grants it."""
        alive = answered(self._read())
        epoch = 1 + max((answer.epoch for answer in alive.values()), default=0)
        lease = Lease(secrets.token_hex(8), epoch, holder, {one.token for one in alive.values()})
        locked = answered(lease.take(self._senders(), alive))
        if not any(answer.grants(lease.token) for answer in locked.values()):
            lease.end()
            return None
        self._lease = lease
        return self

    def holder(self) -> Holder | None:
        """Who holds it, unless that process is known to be dead."""
        is_fresh = time.monotonic() - self._asked_at < FRESH_SECONDS
        held = active_lock(self._answers if is_fresh else self._read())
        return held.holder if held and held.holder and not held.holder.has_ended else None

    def is_free(self) -> bool:
        """Whether no keeper that answers shows a holder."""
        return self.holder() is None

    def force(self) -> None:
        """End it on the keepers that answer."""
        ask_all(self._senders(), ("release",), seconds=LOOK_SECONDS)

    def still_held(self) -> bool:
        """Whether no keeper has refused to renew it."""
        return self._lease is not None and not self._lease.is_taken_away()

    def release(self) -> None:
        """End the lease."""
        if self._lease is not None:
            self._lease.end()
        self._lease, self._asked_at = None, -math.inf


def _lacks_copy(answer: Answer | PgsteadError | None, copy: Copy | None) -> bool:
    if copy is None:
        return False
    header = copy.text.partition("\n")[0]
    return not isinstance(answer, Answer) or not answer.text.startswith(f"{header}\n")


def _has_failed(link: _Link) -> bool:
    return isinstance(link.answer, PgsteadError)
