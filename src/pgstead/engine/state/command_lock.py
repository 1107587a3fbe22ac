"""A command's lock on the state, which is free for other commands during its long steps.

Only the holder of the stack's lock writes the state. A command that waits for a copy of hours
writes nothing, so it gives the lock up, and takes it again before its next write. Meanwhile a
numbered lock of its own shows that it still runs, and an entry of the journal names that lock.
Whoever finds such a lock free removes its entry. If the command does still run, it stops at that.
"""

from __future__ import annotations

import itertools
import math
import secrets
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING

from pgstead.engine.state import lock as locks
from pgstead.engine.state.lock import Holder, Lock, Locking
from pgstead.errors import NotReady, PgsteadError, StateError
from pgstead.waiting import AGAIN, in_background, wait

if TYPE_CHECKING:
    from pgstead.engine.state.store import State

ENTRY = "long-commands"
"""Of the journal: `{NUMBER: {"command": NAME, "token": TEXT}}`. Earlier releases pass over it."""

BRIEF_SECONDS = 120.0
"""How long a command waits for a holder that is about to give the lock up."""

LONG_SECONDS = 10.0
"""A wait that may be long keeps the lock for so long, since most end sooner. On a shared state,
giving the lock up and taking it again are several requests to every machine."""

_INTERVAL = (0.5, 2.0)


@dataclass(frozen=True, slots=True)
class LongCommand:
    """A command that runs without the stack's lock, and the way to its own."""

    number: str
    holder: Holder
    locking: Locking


def long_commands(state: State) -> list[LongCommand]:
    """Those that still run. Raises `StateError`."""
    found = []
    for number, noted in _entries(state).items():
        locking = locks.numbered(state, number)
        with state.database.explained():
            holder = None if locking.is_free() else locking.holder()
        if holder is not None:
            found.append(LongCommand(number, replace(holder, command=noted["command"]), locking))
    return found


def _entries(state: State) -> dict[str, dict[str, str]]:
    noted = state.journal().get(ENTRY)
    return noted if isinstance(noted, dict) else {}


class CommandLock:
    """Implements `lock.Lock`. Safe to use from several threads.

    `others` are the long commands that ran when it was taken. A command that `follows_plan` stops
    if another one has changed the recorded resources while the lock was free.
    """

    def __init__(self, state: State, command: str, *, follows_plan: bool = False) -> None:
        self._state, self._follows_plan = state, follows_plan
        self._holder = locks.this_process(command)
        self.others: list[LongCommand] = []
        self._taken: Lock | None = None
        self._own: tuple[str, Lock] | None = None
        self._entry = {"command": command, "token": secrets.token_hex(4)}
        self._recorded: object = None
        self._is_outdated = self._is_switching = False
        self._working = 0
        self._waiting: set[object] = set()
        self._guard = threading.RLock()

    def take(self, waits_for: Callable[[Holder], bool] = lambda _: False) -> None:
        """Raises `Locked`, which says who else holds it, unless it `waits_for` that one."""
        state = self._state
        self._taken = locks.take(state, self._holder)
        if self._taken is None and (holder := locks.holder_of(state)) and waits_for(holder):
            with suppress(NotReady):
                self._taken = self._await_lock(BRIEF_SECONDS)
        if self._taken is None:
            raise locks.refusal(state)
        try:
            self.others = long_commands(state)
            self._keep_entries({other.number for other in self.others}.__contains__)
        except BaseException:
            self._taken.release()
            raise
        state.before_write = self._take_again

    def still_held(self) -> bool:
        """Take the lock again if it was given up. Raises `StateError`."""
        self._go_on()
        return self._taken is not None and self._taken.still_held()

    def release(self) -> None:
        """Release both locks. If the stack's is free already, the next command tidies up."""
        self._state.before_write = None
        try:
            if self._own is not None:
                number, own = self._own
                own.release()
                if self._taken is not None:
                    with suppress(PgsteadError):
                        self._keep_entries(lambda other: other != number)
        finally:
            if self._taken is not None:
                self._taken.release()
            self._own = self._taken = None

    @contextmanager
    def locked(self) -> Iterator[None]:
        """For each of the works that run side by side: it keeps the lock, unless `unlocked`."""
        with self._guard:
            self._go_on()
            self._working += 1
        try:
            yield
        finally:
            with self._guard:
                self._working -= 1
                self._give_up()

    @contextmanager
    def unlocked(self, after: float = 0.0) -> Iterator[None]:
        """Give the lock up meanwhile, or once the context has lasted for so many seconds.

        After an error, only the next write takes it again.
        """
        work, ended = object(), threading.Event()

        def begin() -> None:
            with self._guard:
                if not ended.is_set():
                    self._waiting.add(work)
                    self._give_up()

        @in_background()
        def begin_later() -> None:
            if not ended.wait(after):
                with suppress(PgsteadError):  # it keeps the lock, and its next write says why
                    begin()

        try:
            if after:
                threading.Thread(target=begin_later, name="unlock", daemon=True).start()
            else:
                begin()
            yield
        finally:
            with self._guard:
                ended.set()
                self._waiting.discard(work)
        self._go_on()

    def _go_on(self) -> None:
        self._take_again()
        if self._is_outdated:
            raise StateError("another command has changed the stack meanwhile", hint=AGAIN)

    def _give_up(self) -> None:
        do_all_wait = len(self._waiting) >= max(self._working, 1)
        if self._taken is None or not do_all_wait or not self._announce():
            return
        self._recorded = self._state.recorded()
        taken, self._taken, self._is_switching = self._taken, None, True
        try:
            taken.release()
        finally:
            self._is_switching = False

    def _announce(self) -> bool:
        """Whether other commands can see that this one runs. If not, it keeps the lock."""
        if self._own is None:
            state, entries = self._state, _entries(self._state)
            number = next(one for one in map(str, itertools.count(1)) if one not in entries)
            with state.database.explained():
                own = locks.numbered(state, number).take(self._holder)
            if own is None:
                return False
            self._own = number, own
            state.note(ENTRY, {**entries, number: self._entry})
        return True

    def _is_taken(self) -> bool:
        return self._taken is not None

    def _take_again(self) -> None:
        if self._is_taken():  # without the guard: a shared state writes while it has its own
            return
        with self._guard:
            if self._is_taken() or self._is_switching or self._own is None:
                return  # a shared state is written while it is locked or released
            self._is_switching = True
            try:
                taken = self._await_lock(math.inf)
            finally:
                self._is_switching = False
            number, own = self._own
            if _entries(self._state).get(number) != self._entry or not own.still_held():
                taken.release()
                raise locks.lost()
            self._is_outdated |= self._follows_plan and self._state.recorded() != self._recorded
            self._taken = taken

    def _await_lock(self, seconds: float) -> Lock:
        return wait(
            lambda: locks.take(self._state, self._holder),
            deadline=seconds,
            what="the lock on the state",
            error=lambda: locks.refusal(self._state).message,
            interval=_INTERVAL,
        )

    def _keep_entries(self, keeps: Callable[[str], bool]) -> None:
        entries = _entries(self._state)
        kept = {number: entry for number, entry in entries.items() if keeps(number)}
        if kept != entries:
            self._state.note(ENTRY, kept or None)
