"""Poll a stack's status: one thread polls, any number listen.

`pgstead status --watch` and the console share it.
"""

from __future__ import annotations

import math
import threading
import time
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from functools import partial
from pathlib import Path

from pgstead import deadline
from pgstead.agent.health.finding import Finding
from pgstead.engine.state.command_lock import long_commands
from pgstead.engine.state.lock import Holder, holder_of
from pgstead.errors import PgsteadError, SpecError, as_pgstead_error
from pgstead.operations.common.results import Status
from pgstead.operations.session import Session, open_session, state_is_silent
from pgstead.operations.status.report import status

EVERY = 0.4
"""Seconds from one look to the next: a change is seen within half a second."""

SELDOM = 20.0
"""Seconds between two looks at disks, backups and settings, which take ten times the work."""

AFTER_ERROR = 1.0
"""Seconds until a stack that could not be looked at is opened again."""

SHORTEST_PAUSE = 0.1
"""Seconds without work after each look, however long it took."""

OLDEST = 3600.0
"""Seconds after which the session is opened again: certificates may be due for renewal."""

LINGER = 3.0
"""Seconds for which looks go on when nobody listens any more: most come back at once."""


@dataclass(frozen=True, slots=True)
class Look:
    """What one look at a stack has seen; looks are numbered from 1.

    There is either a `status` or an `error`. `complete` tells that the status also has what takes
    longer to find out: disks, backups, settings. `changing` is the command that works on the stack.
    `mistake` is what is wrong with the stack file: the status is then by the file as it was before.
    """

    number: int
    at: datetime
    status: Status | None = None
    error: PgsteadError | None = None
    complete: bool = False
    changing: Holder | None = None
    mistake: SpecError | None = None


class Slowly[T]:
    """Something that takes long to find out: `find` runs in a thread of its own, now and then.

    Where it gives None, what was found before stays.
    """

    def __init__(self, find: Callable[[], T | None], every: float) -> None:
        self._find, self._every = find, every
        self._guard = threading.Lock()
        self._running = False
        self._due = 0.0
        self._found: T | None = None

    @property
    def known(self) -> T | None:
        """What was found last, or None so far."""
        with self._guard:
            return self._found

    def latest(self) -> T | None:
        """The last result, or None so far; starts a new poll when one is due."""
        with self._guard:
            if not self._running and time.monotonic() >= self._due:
                self._running = True
                threading.Thread(target=self._run, name="looking slowly", daemon=True).start()
            return self._found

    def soon(self) -> None:
        """Look again at the next call of `latest`: something has changed."""
        with self._guard:
            self._due = 0.0

    def _run(self) -> None:
        due = time.monotonic() + self._every
        with self._guard:
            self._due = due
        found = None
        try:
            found = self._find()
        finally:
            with self._guard:
                self._found = self._found if found is None else found
                self._running = False


@dataclass
class _Opened:
    """An open session, and what it was made from. `known` is the last complete status, if any."""

    session: Session
    made_from: tuple[object, ...]
    closing: ExitStack
    known: Status | None
    slowly: Slowly[Status] = field(init=False)
    at: float = field(default_factory=time.monotonic)
    usable: bool = False
    """Whether a look has succeeded: one that fails ends the session."""
    changing: Holder | None = None
    mistake: SpecError | None = None
    down: frozenset[str] = frozenset()

    def __post_init__(self) -> None:
        self.slowly = Slowly(self._look, SELDOM)

    def complete(self, changing: Holder | None, seen: Status) -> None:
        """Find out what a quick look leaves out, if it is time or a command began or ended.

        So it does when a machine has failed or is back: that has a cause, and may move an address.
        """
        down = frozenset(one.machine for one in seen.members if not one.healthy)
        if (changing, down) != (self.changing, self.down):
            self.changing, self.down = changing, down
            self.slowly.soon()
        self.known = self.slowly.latest() or self.known

    def _look(self) -> Status | None:
        if self.known and not self.known.whole:
            self.session.invalidate("platform")
        try:
            return status(self.session)
        except Exception:  # noqa: BLE001 - the next quick look tells of it
            return None


class Watcher:
    """Looks at the stack of a file while somebody listens.

    `notice` gets every look, in the thread that looks.
    """

    def __init__(self, file: Path, notice: Callable[[Look], None] = lambda _: None) -> None:
        self.file = file
        self._notice = notice
        self._news = threading.Condition()
        self._latest: Look | None = None
        self._wanted_until = 0.0
        self._thread: threading.Thread | None = None
        self._closed = threading.Event()
        self._opened: _Opened | None = None

    def after(self, number: int, timeout: float) -> Look | None:
        """The latest look, once there is one after this number; None if that takes too long.

        Whoever waits here keeps the watcher looking.
        """
        with self._news:
            if self._wanted_until < time.monotonic():
                self._latest = None  # from before the pause
            self._wanted_until = max(self._wanted_until, time.monotonic() + timeout + LINGER)
            if self._thread is None:
                self._thread = threading.Thread(target=self._run, name="watching", daemon=True)
                self._thread.start()
            self._news.notify_all()
            self._news.wait_for(lambda: self._newer(number) is not None, timeout)
            return self._newer(number)

    def keep_looking(self) -> None:
        """Look from now on, also while nobody listens."""
        self._wanted_until = math.inf
        self.after(0, 0.0)

    def _newer(self, number: int) -> Look | None:
        return self._latest if self._latest and self._latest.number > number else None

    @property
    def session(self) -> Session | None:
        """The session of the last look, for questions that take longer; None if there is none."""
        opened = self._opened
        return opened.session if opened and opened.usable else None

    def close(self) -> None:
        """Stop looking, for good."""
        self._closed.set()
        with self._news:
            self._news.notify_all()
        if self._thread is not None:
            self._thread.join()

    def _run(self) -> None:
        number = 0
        try:
            while self._wanted():
                began = time.monotonic()
                number += 1
                look = self._look(number)
                self._notice(look)
                with self._news:
                    self._latest = look
                    self._news.notify_all()
                every = EVERY if look.error is None else AFTER_ERROR
                self._closed.wait(max(SHORTEST_PAUSE, every - (time.monotonic() - began)))
        finally:
            self._close_session()

    def _wanted(self) -> bool:
        """Wait until somebody listens; False once the watcher is closed."""
        with self._news:
            self._news.wait_for(
                lambda: self._closed.is_set() or self._wanted_until > time.monotonic()
            )
        return not self._closed.is_set()

    def _look(self, number: int) -> Look:
        try:
            return deadline.in_time(partial(self._ask, number), partial(state_is_silent, self.file))
        except Exception as error:  # noqa: BLE001 - the next look may work
            failed = as_pgstead_error(error)
        self._close_session()
        return Look(number, datetime.now(UTC), error=failed)

    def _ask(self, number: int) -> Look:
        opened = self._open()
        earlier, state = opened.known, opened.session.state
        changing = holder_of(state) or next((one.holder for one in long_commands(state)), None)
        seen = status(opened.session, conditions=False, earlier=earlier)
        opened.usable = True
        if opened.mistake:
            mistake = Finding("the stack file has a mistake", "stack_file", opened.mistake.message)
            seen = replace(seen, problems=(*seen.problems, mistake))
        opened.complete(changing, seen)  # not before: it would delay the first look
        return Look(
            number,
            datetime.now(UTC),
            seen,
            complete=earlier is not None,
            changing=changing,
            mistake=opened.mistake,
        )

    def _open(self) -> _Opened:
        """The session; another one once the stack file or the state's materials have changed.

        A mistake in the file does not end the one that is open: the stack runs on regardless.
        """
        file, before = _stamp(self.file), self._opened
        if before is not None:
            # A mistake may also be in another file that the stack file names.
            young = time.monotonic() - before.at < (AFTER_ERROR if before.mistake else OLDEST)
            young = young and not (before.session.sharing and before.session.sharing.is_outdated)
            if young and before.made_from == (file, before.session.state.version()):
                return before
        known = before.known if before else None
        try:
            with ExitStack() as closing:
                session = closing.enter_context(open_session(self.file))
                made_from = file, session.state.version()
                session.use_running()
                deadline.check()  # a later look may have opened its own session meanwhile
                opened = _Opened(session, made_from, closing.pop_all(), known)
        except SpecError as error:
            if before is None:
                raise
            before.made_from = file, before.session.state.version()
            before.mistake, before.at = error, time.monotonic()
            return before
        self._close_session()
        self._opened = opened
        return opened

    def _close_session(self) -> None:
        if self._opened is not None:
            self._opened.closing.close()
            self._opened = None


def _stamp(file: Path) -> tuple[int, ...]:
    """Differs once the file was written or replaced; empty for one that is not there."""
    try:
        found = file.stat()
    except OSError:
        return ()
    return found.st_mtime_ns, found.st_ino, found.st_size
