"""A state that is kept with the cluster: the file beside the stack file is only a working copy.

A command first fetches the newest copy from the machines that keep it. A command that changes
something locks a quorum of them, and stores its records there before each next step.
"""

from __future__ import annotations

import base64
import json
import logging
import secrets
import threading
import time
from collections.abc import Collection, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from functools import cache
from pathlib import Path
from typing import Any, Protocol

from pgstead.deadline import is_set, within
from pgstead.engine.secrets.materials import RECOVERY, check_passphrase
from pgstead.engine.secrets.vault import Vault
from pgstead.engine.state import keepers as keeping
from pgstead.engine.state.copies import Copy, Label, Serial, Version, new_lineage, seal
from pgstead.engine.state.export import PASSPHRASE, put_content
from pgstead.engine.state.keepers import (
    FRESH_SECONDS,
    LEASE_SECONDS,
    LOOK_SECONDS,
    Answers,
    Lease,
    NumberedLock,
    Send,
    answered,
)
from pgstead.engine.state.lock import FileLocking, Holder, Lock
from pgstead.engine.state.snapshot import take_snapshot
from pgstead.engine.state.store import State
from pgstead.errors import NeedsPassphrase, PgsteadError, StateError, Unreachable

LOOK_SHARE = 0.4
"""The share of its deadline that a command with a working copy spends on the keepers."""

_REMEMBERED_TOKENS = 4
"""Tokens of earlier commands are remembered, to take over a lock that they left behind."""


class Keepers(Protocol):
    """The machines of one stack that keep its state."""

    @property
    def come_and_go(self) -> bool:
        """Whether commands create, stop and remove them, so that a quorum cannot be demanded."""

    @property
    def has_read_labels(self) -> bool:
        """Whether `find` could read the labels: without any, there is no later version."""

    def find(self, state: State, passphrases: tuple[str, ...]) -> Mapping[str, Send]:
        """The keepers, by name, before the state is known. Raises `PgsteadError`."""

    def label(self) -> Label | None:
        """The latest label that `find` has seen, where keepers have labels."""

    def of(self, state: State) -> Mapping[str, Send]:
        """The keepers according to the current state."""

    def leaving(self, state: State) -> Mapping[str, Send]:
        """Former keepers that outlive the machines that the state still has on them."""

    def announce(self, state: State, version: Version, passphrase: str) -> Collection[str]:
        """Write the labels, as far as possible; gives the keepers that have them."""


def passphrase_in(materials: Mapping[str, bytes]) -> str | None:
    """The passphrase among decrypted materials."""
    row = materials.get(f"password/{RECOVERY}")
    return None if row is None else str(json.loads(row)["password"])


def passphrase_in_content(content: Mapping[str, Any]) -> str | None:
    """The passphrase in a snapshot of a state."""
    return passphrase_in({k: base64.b64decode(v) for k, v in content["materials"].items()})


def needs_passphrase(stack: str, *, tried: bool) -> NeedsPassphrase:
    """The error for a stack whose state cannot be decrypted."""
    if tried:
        message = f"the passphrase does not open the state of {stack}: it is wrong, or was changed"
    else:
        message = f"the stack {stack} exists, and its state is encrypted: the passphrase is needed"
    return NeedsPassphrase(
        message,
        hint=f"set {PASSPHRASE}, or add --passphrase-file FILE. `pgstead state passphrase` prints"
        " it for whoever manages the stack; if nobody has it any more, see `pgstead adopt --help`",
    )


@dataclass
class Sharing:
    """Keeps `state` and the copies on the machines the same. Implements `lock.OwnLocking`.

    `given` are passphrases to try, and `chosen` is the one in the stack file. In an `emergency`, a
    command gets the lock without a quorum. Until `stores` is set, nothing is sent to the machines.
    """

    state: State
    keepers: Keepers
    given: tuple[str, ...] = field(default=(), repr=False)
    chosen: str | None = field(default=None, repr=False)
    emergency: bool = False
    stores: bool = True
    replaces: bool = False
    """Whether the working copy takes the place of whatever the machines have."""

    is_stored: bool = False
    """Whether the machines that the stack file leads to had this state, in whichever version."""
    arrived: bool = False
    """Whether the working copy was empty, and has just come from the machines."""

    _ways: Mapping[str, Send] = field(default_factory=dict)
    _leaving: Mapping[str, Send] = field(default_factory=dict)
    _answers: Answers = field(default_factory=dict)
    _asked_at: float | None = None
    _version: Version | None = None
    _lease: Lease | None = None
    _file_lock: Lock | None = None
    _has_quorum: bool = True
    _dirty: bool = False
    _withdrawn: bool = False
    _announced: tuple[object, ...] = ()
    _numbered: dict[str, NumberedLock] = field(default_factory=dict, init=False)
    _guard: threading.RLock = field(default_factory=threading.RLock)

    # -- reading

    def look(self) -> bool:
        """Read the keepers; returns whether they have a state. Raises `PgsteadError` if unknown."""
        self._version = Version.parse(self.state.shared() or "")
        self._ways = self.keepers.find(self.state, self._passphrases())
        self._read_keepers()
        if keeping.newest_copy(self._answers) or self.keepers.label():
            return True
        if self._version is None and not self._has_latest() and not self.state.recorded():
            raise self._first_failure()
        return False

    def refresh(self) -> None:
        """Bring the working copy up to date after `look`, for a command that changes nothing."""
        self._pull()
        if self._version is not None and not self._has_latest():
            _warn(f"the state may be out of date: {self._failure_reasons()}")

    def stored(self) -> dict[str, Any] | None:
        """The content of the newest copy that `look` has read. Raises `NeedsPassphrase`."""
        copy = keeping.newest_copy(self._answers)
        return None if copy is None else self._decrypt(copy)

    @property
    def is_outdated(self) -> bool:
        """Whether the machines had a later version when they were last asked."""
        copy = keeping.newest_copy(self._answers)
        return copy is not None and self._is_later(copy.version)

    def _read_keepers(self, *, locking: bool = False) -> None:
        can_fall_back = self._version is not None and not locking
        takes_any = is_set() and not (can_fall_back or locking)  # the servers need their time, too

        def enough(answers: Answers) -> bool:
            has_copy = keeping.newest_copy(answers) is not None
            return has_copy and (takes_any or keeping.covers_latest_write(answers))

        seconds = LOOK_SECONDS if can_fall_back else keeping.STORE_SECONDS
        with within(share=LOOK_SHARE if can_fall_back else 1.0):
            self._answers = keeping.ask_all(self._ways, ("read",), enough=enough, seconds=seconds)
        self._asked_at = time.monotonic()

    def _is_later(self, version: Version) -> bool:
        ours = self._version
        return ours is None or ours.lineage != version.lineage or ours.serial < version.serial

    def _has_latest(self) -> bool:
        """Whether it is certain that no later version exists than those that were read."""
        label = self.keepers.label()
        if label is None:
            return self.keepers.has_read_labels or keeping.covers_latest_write(self._answers)
        copy = keeping.newest_copy(self._answers)
        return (
            not self._is_later(label.version)
            or (copy is not None and copy.version.serial >= label.version.serial)
            or (copy is not None and len(answered(self._answers)) == len(self._answers))
        )

    def _pull(self) -> None:
        copy, label = keeping.newest_copy(self._answers), self.keepers.label()
        # Without a label, virtual machines were reached by the records, which a copy has too.
        self.is_stored = (label if self.keepers.come_and_go else copy) is not None
        if copy is None:
            if self._version is None and label and not self.state.materials():
                raise self._quorum_error()
            return
        if not self._is_later(copy.version) and self._materials() is not None:
            return
        content, state = self._decrypt(copy), self.state
        known = bool(state.recorded() or state.materials())
        if known and state.shared() is None and state.stack_id != content["stack_id"]:
            raise StateError(
                f"the machines keep the state of another stack called {state.stack} than the one"
                f" in {state.database.where}",
                hint="choose another `name`; to manage that stack from here, move this file away",
            )
        if known and (self._version is None or self._version.lineage != copy.version.lineage):
            state.keep_aside("former")
        put_content(state, content, unless=self._was_overwritten)
        self._version, self.arrived = Version.parse(state.shared() or ""), not known

    def _was_overwritten(self, mark: str | None) -> bool:
        """Whether another command in this folder has written a later version meanwhile."""
        return Version.parse(mark or "") != self._version

    def _decrypt(self, copy: Copy) -> dict[str, Any]:
        passphrases = self._passphrases()
        content = copy.opened(passphrases)
        if content is None:
            raise needs_passphrase(self.state.stack, tried=bool(passphrases))
        return content | {"shared": str(copy.version)}

    def _materials(self) -> dict[str, bytes] | None:
        """The working copy's secrets; None if its key is lost, and a keeper's copy is needed."""
        with suppress(StateError):
            return Vault(self.state).load()
        return None

    def _passphrases(self) -> tuple[str, ...]:
        known = (self.chosen, passphrase_in(self._materials() or {}), *self.given)
        return tuple(dict.fromkeys(filter(None, known)))

    # -- the lock

    def take(self, holder: Holder) -> Lock | None:
        """Lock the working copy and the machines, and bring both up to date."""
        self._file_lock = self._file_locking.take(holder)
        if self._file_lock is None:
            return None
        try:
            if self._take_lease(holder):
                return self
        except BaseException:
            self._release_locks()
            raise
        self._release_locks()
        return None

    def _take_lease(self, holder: Holder) -> bool:
        self._version = Version.parse(self.state.shared() or "")
        self._ways = self.keepers.find(self.state, self._passphrases())
        self._read_keepers(locking=True)
        stale = {*self._former_tokens(), *keeping.released_tokens(self._answers)}
        if keeping.active_lock(self._answers, stale):
            return False
        if not self.replaces:
            self._pull()
        self._check_quorum()
        materials = self._materials()
        if materials and (passphrase := self.chosen or passphrase_in(materials)):
            check_passphrase(Vault(self.state), passphrase)  # each write encrypts with it
        alive = answered(self._answers)
        label = self.keepers.label()
        versions = filter(None, (self._version, label.version if label else None))
        epochs = [answer.epoch for answer in alive.values()]
        epochs += (version.serial.epoch for version in versions)
        self._lease = Lease(self._new_token(), max(epochs, default=0) + 1, holder, stale)
        locked = self._lease.take(self._ways, alive)
        self._answers = {**self._answers, **locked}
        if any(not answer.grants(self._lease.token) for answer in answered(locked).values()):
            return False
        if self.replaces:
            self._version = None
        else:
            self._pull()  # the last holder may have written since the first read
        self._check_quorum()
        if locked and not answered(locked) and not self.emergency:
            raise self._first_failure()  # virtual machines need no quorum, but one has to lock
        self.state.on_write, self._leaving = self._on_write, self.keepers.leaving(self.state)
        if self.is_stored and self._has_quorum:
            # Put the version that this command acts on onto a quorum: its writer may have died.
            self._on_write(at_once=True)
        return True

    def _check_quorum(self) -> None:
        self._has_quorum = self._has_latest()
        if not self._has_quorum and not (self.emergency and self.state.recorded()):
            raise self._quorum_error()
        if not self._has_quorum:
            reasons = self._failure_reasons()
            _warn(f"going on without the lock, and the state may be out of date: {reasons}")

    def holder(self) -> Holder | None:
        """The lock's holder, here or on a machine that answers; None if it is unknown."""
        if self._file_lock is None and not self._file_locking.is_free():
            return self._file_locking.holder()
        held = self._active_lock()
        return None if held is None else held.holder

    def is_free(self) -> bool:
        """Whether nobody holds the lock, here or on a machine that answers."""
        return self._file_locking.is_free() and self._active_lock() is None

    def force(self) -> None:
        """End the lock, here and on the machines that answer."""
        self._file_locking.force()
        self._answers = keeping.ask_all(self._ways, ("release",))

    def numbered(self, number: str) -> NumberedLock:
        """One of the further locks on the machines."""
        return self._numbered.setdefault(number, NumberedLock(lambda: self._ways, number))

    def _active_lock(self) -> keeping.Answer | None:
        with self._guard:
            if self._asked_at is not None and time.monotonic() - self._asked_at > FRESH_SECONDS:
                self._read_keepers()
            return keeping.active_lock(self._answers, self._former_tokens())

    def still_held(self) -> bool:
        """Store the new records, and confirm the lock. Raises `StateError`."""
        assert self._file_lock is not None  # noqa: S101 - it was taken
        self._store()
        return self._file_lock.still_held()

    def release(self) -> None:
        """Store the last records, and release the lock."""
        try:
            # First, since a host that seems to leave may be a keeper by another address.
            if left := self._leaving.keys() - self.keepers.leaving(self.state).keys():
                gone = {name: self._leaving[name] for name in left}
                keeping.ask_all(gone, ("remove",), seconds=LOOK_SECONDS)
            if self._dirty or left:
                self._dirty = True
                self._store()
            self._write_labels(last=True)
        except PgsteadError as error:
            _warn(f"the end of this command is only recorded on this computer: {error.message}")
        finally:
            self._release_locks()

    def _release_locks(self) -> None:
        self.state.on_write = None
        try:
            if self._lease is not None:
                self._lease.end(remove=self._withdrawn)
        finally:
            if self._file_lock is not None:
                self._file_lock.release()
            self._lease = self._file_lock = None

    @property
    def _file(self) -> Path:
        assert self.state.path is not None  # noqa: S101 - a working copy is a file
        return self.state.path

    @property
    def _file_locking(self) -> FileLocking:
        return FileLocking(self._file, self.state.stack)

    def _former_tokens(self) -> list[str]:
        """The tokens of earlier commands in this folder, which have ended if its lock is free.

        A copied folder has another inode and gets no tokens, since a command may still run in the
        original.
        """
        with suppress(OSError, ValueError):
            inode, *tokens = self._file.with_suffix(".tokens").read_text(encoding="utf-8").split()
            if int(inode) == self._file.stat().st_ino:
                return tokens
        return []

    def _new_token(self) -> str:
        tokens = [secrets.token_hex(8), *self._former_tokens()][:_REMEMBERED_TOKENS]
        with suppress(OSError):  # a full disk is no reason not to lock
            text = " ".join((str(self._file.stat().st_ino), *tokens))
            self._file.with_suffix(".tokens").write_text(text, encoding="utf-8")
        return tokens[0]

    # -- writing

    def begin(self) -> None:
        """Store the state from now on, if the machines do not have it yet."""
        self.stores = True
        if not self.is_stored:
            self._on_write(at_once=True)

    def label_now(self) -> Collection[str] | None:
        """Store the state and label the keepers; gives those that were. None without labels."""
        with self._guard:
            self._store()
            if self._version is None or not self.stores:
                return None
            return self.keepers.announce(self.state, self._version, self._passphrases()[0])

    def withdraw(self, *, for_good: bool) -> None:
        """Remove the copies at release; a later `up` stores new ones, unless `for_good`."""
        self.stores, self._withdrawn, self._version = False, True, None
        self.state.note_shared(None if for_good else "")

    def _on_write(self, *, at_once: bool) -> None:
        self._dirty = True
        if at_once:
            self._store()

    def _store(self) -> None:
        with self._guard:
            lease = self._lease
            if lease is None:
                return
            senders = self.keepers.of(self.state)
            copy = self._next_copy(lease, senders) if self._dirty and self.stores else None
            if copy is None and lease.is_confirmed():
                return
            strict = self._has_quorum and not self.keepers.come_and_go
            lease.confirm(senders, copy, patient=strict)
            if lease.is_taken_away():
                self.stores = False
                raise StateError(
                    f"lost the lock on the state of {self.state.stack}: somebody removed it, or it"
                    f" was not renewed for {LEASE_SECONDS} s",
                    hint="run the same command again",
                )
            if strict and not lease.is_confirmed():
                self._answers = {**self._answers, **lease.failures()}
                raise self._quorum_error()
            self._write_labels(last=False)

    def _next_copy(self, lease: Lease, senders: Mapping[str, Send]) -> Copy | None:
        """The next version, encrypted; None while the state has no passphrase or no secrets."""
        self._dirty = False
        materials = Vault(self.state).load()
        passphrase = self.chosen or passphrase_in(materials)
        if passphrase is None or not materials:
            self.state.note_shared(str(self._version or ""))
            return None
        before = self._version or Version(new_lineage(), Serial(0, 0))
        epoch, write, emergency = before.serial
        if not self._has_quorum:
            serial = Serial(epoch, write, emergency + 1)
        else:
            serial = Serial(lease.epoch, write + 1 if epoch == lease.epoch else 0)
        self._version = Version(before.lineage, serial)
        self.state.note_shared(str(self._version))
        content = take_snapshot(self.state, materials) | {"journal": self.state.journal()}
        return seal(content, self._version, senders, passphrase)

    def _write_labels(self, *, last: bool) -> None:
        """Label the keepers at a command's start and end, and when there are new ones."""
        if self._version is None or not self.stores or not self.keepers.come_and_go:
            return
        now = (sorted(self.keepers.of(self.state)), self._version)
        if now[:1] != self._announced[:1] or (last and now != self._announced):
            self._announced = now
            self.keepers.announce(self.state, self._version, self._passphrases()[0])

    # -- errors

    def _failures(self) -> list[PgsteadError]:
        return [error for error in self._answers.values() if isinstance(error, PgsteadError)]

    def _first_failure(self) -> PgsteadError:
        """The most helpful error: a refused login says more than a host that is down."""
        return min(self._failures(), key=lambda error: isinstance(error, Unreachable))

    def _failure_reasons(self) -> str:
        reasons = "; ".join(error.message for error in self._failures())
        return reasons or "the machines do not have its latest version"

    def _quorum_error(self) -> PgsteadError:
        failures = self._failures()
        if failures and self._version is None and not self.keepers.label():
            return self._first_failure()
        if failures and not isinstance(self._first_failure(), Unreachable):
            hint = self._first_failure().hint
        else:
            hint = (
                "bring them back, or take hosts that are lost for good out of the stack file."
                " Commands that only look, and `start`, `stop` and `switchover`, work meanwhile"
            )
        if self.keepers.come_and_go:
            hint = "`pgstead start` switches machines on; if they are lost, see `pgstead adopt`"
        return StateError(
            f"too few of the machines that keep the state of {self.state.stack} answer, so a later"
            f" version may exist: {self._failure_reasons()}",
            hint=hint,
        )


@cache
def _warn(message: str) -> None:
    """Warn once in each process. Without a handler, `logging` writes to standard error."""
    logging.getLogger("pgstead").warning("warning: %s", message)
