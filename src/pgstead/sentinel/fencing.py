"""Carries out the sentinel's steps: powers machines off, removes the leader's key, starts them."""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass, field
from typing import Protocol

from pgstead.agent.failover.cluster import LeaderKey
from pgstead.errors import PgsteadError, Refused
from pgstead.platforms.base import Power, SwitchesHosts
from pgstead.sentinel.events import Log
from pgstead.sentinel.lock import Hold
from pgstead.sentinel.steps import (
    Forget,
    Intervention,
    Nominate,
    Note,
    PowerOff,
    Start,
    SwitchHostOff,
    SwitchHostOn,
    TakeKey,
)

REST_SECONDS = 10
"""Seconds after a fencing without another one: several times what a promotion takes."""

RETRY_SECONDS = 15.0
"""Seconds until a machine that could not be started is tried again."""


class PowerControl(Protocol):
    """What fencing needs of a platform. All methods raise `PlatformError`."""

    def power(self, machine: str) -> Power:
        """Whether it is on, and which boot of it."""

    def power_off(self, machine: str, boot: str) -> None:
        """Power that boot off and verify it. Raises `Refused` at another boot."""

    def start(self, machine: str) -> None:
        """Start all services of a machine; returns when they are ready."""


class FencingKeys(Protocol):
    """What fencing needs of etcd (`store.Store`). All methods raise `ClientError`."""

    def note(self, machine: str, boot: str) -> bool:
        """Write down that a machine is about to be fenced."""

    def forget(self, machine: str) -> bool:
        """Remove that again."""

    def take(self, key: LeaderKey, rest: int) -> bool:
        """Delete the leader's key, if it is still exactly this one."""

    def nominate(self, member: str) -> bool:
        """Give the leader key to the member, if it is still free."""


@dataclass(slots=True)
class Fencer:
    """Carries out steps. One that fails is logged; what comes next is decided again."""

    keys: FencingKeys
    platform: PowerControl
    hold: Hold
    log: Log
    clock: Callable[[], float] = time.monotonic
    _kept_lock: ExitStack | None = field(default=None, init=False)
    _failed: dict[str, float] = field(default_factory=dict, init=False)

    def later(self) -> frozenset[str]:
        """The machines that could not be started a moment ago: not to be started yet."""
        now = self.clock()
        return frozenset(name for name, at in self._failed.items() if now - at < RETRY_SECONDS)

    def holder(self) -> str:
        """The command that is changing the stack, in words; empty if there is none."""
        return "" if self._kept_lock else self.hold.holder()

    def release(self) -> None:
        """Let commands change the stack again."""
        lock, self._kept_lock = self._kept_lock, None
        if lock:
            lock.close()

    def act(self, step: Intervention) -> None:
        """Do it, unless a command has just begun to change the stack.

        Within a fencing the lock is kept for the next step, or until `release`: taking it costs
        seconds if the lost machine is one of those that keep the state.
        """
        self.log.decided(_describe(step))
        kept, self._kept_lock = self._kept_lock, None
        with kept or ExitStack() as lock:
            if not (kept or lock.enter_context(self.hold.taken())):
                self.log.failed("another command has just begun to change the stack")
                return
            try:
                self.log.done(self._do(step))
            except PgsteadError as error:
                if isinstance(step, Start | SwitchHostOn):
                    self._failed[step.machine] = self.clock()
                self.log.failed(error.message)
            else:
                if isinstance(step, Note | PowerOff | SwitchHostOff):
                    self._kept_lock = lock.pop_all()

    def _do(self, step: Intervention) -> str:
        """Do it; returns what was done, in words."""
        if isinstance(step, PowerOff):
            self.platform.power_off(step.machine, step.boot)
            self._must_be_off(step.machine)
            return f"{step.machine} is off"
        if isinstance(step, Start):
            self.platform.start(step.machine)
            return f"{step.machine} is running again"
        if isinstance(step, SwitchHostOff | SwitchHostOn):
            return self._switch(step)
        return self._write(step)

    def _write(self, step: Note | TakeKey | Nominate | Forget) -> str:
        if isinstance(step, TakeKey):
            self._must_be_off(step.machine)
            return _guarded(
                self.keys.take(step.key, REST_SECONDS),
                f"{step.key.member} lost the leader's key",
            )
        if isinstance(step, Nominate):
            return _guarded(self.keys.nominate(step.member), f"{step.member} has the leader key")
        if isinstance(step, Note):
            return _guarded(
                self.keys.note(step.machine, step.boot),
                f"noted in etcd: {step.machine} is being fenced",
            )
        done = f"removed the note about {step.machine} from etcd"
        if step.host:
            done = f"host {step.host} stays off until somebody switches it on"
        return _guarded(self.keys.forget(step.machine), done)

    def _switch(self, step: SwitchHostOff | SwitchHostOn) -> str:
        if not isinstance(self.platform, SwitchesHosts):
            raise Refused("this platform switches no hosts")
        if isinstance(step, SwitchHostOff):
            self.platform.switch_host_off(step.machine)
            return f"host {step.host} is off"
        self.platform.switch_host_on(step.machine)
        return f"host {step.host} was switched on; {step.machine} starts when it has booted"

    def _must_be_off(self, machine: str) -> None:
        if self.platform.power(machine).on:
            raise Refused(f"{machine} is not off, so its leader's key stays")


def _guarded(done: bool, outcome: str) -> str:  # noqa: FBT001 - the result of a transaction
    if not done:
        raise Refused("etcd refused: the key has changed, or another sentinel is active")
    return outcome


def _describe(step: Intervention) -> str:  # noqa: PLR0911 - one for each kind of step
    if isinstance(step, PowerOff):
        return f"power off {step.machine}, boot {step.boot}"
    if isinstance(step, SwitchHostOff | SwitchHostOn):
        why = f"off, with everything on it: {step.machine} is silent"
        return f"switch host {step.host} {why if isinstance(step, SwitchHostOff) else 'on again'}"
    if isinstance(step, TakeKey):
        return f"take the leader's key from {step.key.member}: {step.machine} is off"
    if isinstance(step, Nominate):
        return f"give the leader key to {step.member}: Patroni has elected nobody"
    if isinstance(step, Start):
        return f"start {step.machine} again"
    if isinstance(step, Note):
        which = f", boot {step.boot}" if step.boot else ""
        return f"prepare to fence {step.machine}{which}"
    assert isinstance(step, Forget)  # noqa: S101 - the last of them
    return f"end the fencing of {step.machine}"
