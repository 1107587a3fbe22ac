"""Power control of hosts that do not answer by ssh, through the user's commands.

A machine on a host that answers is looked at and killed there (`processes`), alone.
"""

from __future__ import annotations

import os
import re
import shlex
import tempfile
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import Future
from concurrent.futures import TimeoutError as Late
from dataclasses import dataclass, field
from itertools import pairwise
from pathlib import Path

import psutil

from pgstead.agent.common.process import time_limited
from pgstead.computer import boot_id
from pgstead.errors import CommandFailed, PlatformError, Refused, Unreachable
from pgstead.platforms.base import Power, SilentHost
from pgstead.redaction import SHORTEST, redact
from pgstead.run import run, tail
from pgstead.spec.hosts import HostsPlatform, PowerCommands
from pgstead.waiting import pause, wait

SILENT_SECONDS = 3.0
"""A host that has not answered by ssh for so long is silent; an answer normally takes 0.05 s."""

AGAIN_SECONDS = 0.25
"""Until a host that refuses connections, or has no route, is asked again."""

STATE_SECONDS = 5
OFF_SECONDS = 60
"""Time limits of the commands, which the stack file's description names; `on` has as long as `off`.
A sentinel looks at nothing else meanwhile, and its own lease in etcd lasts 10 s."""

ON_SECONDS = 5.0
"""For how long a host that had power is believed to have it, so that a slow command is not waited
for at every look. That one is off is never remembered: it may have been started since."""

SHOWN = 300
"""Characters of what a command says that an error shows at most."""

OFF = ("off", "poweredoff", "stopped", "shutoff", "terminated", "deallocated")
ON = ("on", "poweredon", "running", "active")
"""The last words of lines by which ipmitool, fence agents and the clouds' programs tell."""

STATE_CODES = (0, 2)
"""Fence agents end with 2 if a host is off. They do so for a wrong argument, too, like many other
programs, so that no exit code alone is proof (fence-agents, lib/fencing.py)."""


class _Question:
    """A question to a machine's host, in a thread that nobody waits for: ssh may hang for a minute.

    `quiet` is since when the host has been silent.
    """

    def __init__(self, ask: Callable[[], Power], quiet: float) -> None:
        self.quiet, self.began = quiet, time.monotonic()
        self.heard = False
        self.answer: Future[Power] = Future()
        threading.Thread(target=self._ask, args=(ask,), name="ask-host", daemon=True).start()

    def _ask(self, ask: Callable[[], Power]) -> None:
        try:
            found = ask()
        except Exception as error:  # noqa: BLE001 - who waits for the answer gets it
            # A login that is refused is an answer; one that hangs is none.
            quick = time.monotonic() - self.began < SILENT_SECONDS
            self.heard = quick and not isinstance(error, Unreachable)
            self.answer.set_exception(error)
        else:
            self.heard = True
            self.answer.set_result(found)


@dataclass
class HostPower:
    """Sees and switches machines' power. Its methods may be used from several threads.

    `host_of` gives the name of a machine's host, and `ask` asks that host by ssh. `address_of`
    gives the IP address of a host that the stack file has by its DNS name.
    """

    settings: HostsPlatform
    commands: PowerCommands
    host_of: Callable[[str], str]
    ask: Callable[[str], Power]
    address_of: Callable[[str], str] | None = None
    _questions: dict[str, _Question] = field(default_factory=dict, init=False)
    _had_power: dict[str, float] = field(default_factory=dict, init=False)
    _here: set[str] = field(default_factory=set, init=False)
    _guard: threading.Lock = field(default_factory=threading.Lock, init=False)

    def power(self, machine: str) -> Power:
        """What the machine's host says, or whether it has power if it has been silent."""
        host = self.host_of(machine)
        found = self._answer(machine)
        if found is not None:
            if found.boot.partition("/")[0] == boot_id():
                self._here.add(host)
            return found
        silent = SilentHost(host, self._spared(host), self.commands.on is not None)
        if time.monotonic() - self._had_power.get(host, -ON_SECONDS) < ON_SECONDS:
            return Power(on=True, host=silent)
        return Power(on=self._has_power(host), host=silent)

    def switch_off(self, machine: str) -> None:
        """Take the power of the machine's host away, and wait until it is off."""
        host = self.host_of(machine)
        if reason := self._spared(host):
            raise Refused(f"host {host} is not switched off: {reason}")
        if self._answer(machine) is not None:
            raise Refused(f"host {host} answers again")
        self._had_power.pop(host, None)
        began = time.monotonic()
        self._run("off", host, OFF_SECONDS)
        left = max(1.0, OFF_SECONDS - (time.monotonic() - began))
        wait(
            lambda: not self._has_power(host),
            deadline=left,
            what=f"host {host} to be off",
            interval=(0.1, 1.0),
            despite=PlatformError,  # maybe it says "stopping"
        )

    def switch_on(self, machine: str) -> None:
        """Switch the machine's host on; its servers start when it has booted."""
        host = self.host_of(machine)
        if self.commands.on is None:
            raise PlatformError(f"host {host} is off, and there is no platform.power.on")
        self._run("on", host, OFF_SECONDS)

    def _answer(self, machine: str) -> Power | None:
        """The host's answer to a question that is asked now; None if it has been silent too long.

        The answer to an earlier question only says that the host is there: it is out of date.
        """
        while True:
            asked, is_new = self._question(machine)
            left = asked.quiet + SILENT_SECONDS - time.monotonic()
            try:
                found = asked.answer.result(max(0.0, left))
            except Late:
                return None
            except PlatformError:
                if asked.heard:
                    raise
                if left <= 0:
                    return None
                pause(min(left, AGAIN_SECONDS))
            else:
                if is_new:
                    return found

    def _question(self, machine: str) -> tuple[_Question, bool]:
        """The question that is under way, or a new one."""
        with self._guard:
            earlier = self._questions.get(machine)
            if earlier is not None and not earlier.answer.done():
                return earlier, False
            silent = earlier is not None and not earlier.heard
            quiet = earlier.quiet if earlier and silent else time.monotonic()
            asked = _Question(lambda: self.ask(machine), quiet)
            self._questions[machine] = asked
            return asked, True

    def _spared(self, host: str) -> str:
        """Why a host must not be switched off; empty if it may be."""
        if self.commands.off is None:
            return "there is no platform.power.off"
        if not self.commands.may_stop_everything:
            return "platform.power.may_stop_everything is not true"
        address = self.address_of(host) if self.address_of else self.settings.hosts[host].address
        if host in self._here or address in _addresses_of_this():
            return "this sentinel runs on it"
        return ""

    def _has_power(self, host: str) -> bool:
        said = self._run("state", host, STATE_SECONDS)
        words = {_last_word(line) for line in said.splitlines()}
        is_on, is_off = not words.isdisjoint(ON), not words.isdisjoint(OFF)
        if is_on == is_off:
            raise PlatformError(
                f"platform.power.state does not say whether host {host} is on: {_short(said)}",
                hint="it has to write a line that ends in on or off",
            ).about("platform.power.state")
        if is_on:
            self._had_power[host] = time.monotonic()
        return is_on

    def _run(self, key: str, host: str, seconds: int) -> str:
        """Run one of the commands; gives what it wrote. Errors do not show its arguments."""
        known = {"host": host, "address": self.settings.hosts[host].address}
        words = _words(getattr(self.commands, key), known)
        # A file takes what it writes: what goes on in the background would keep a pipe open.
        with tempfile.TemporaryFile() as output:
            try:
                done = run(
                    time_limited(words, seconds, grace=1),
                    env=_environment(os.environ, known),
                    cwd=Path("/"),
                    output=output,
                    timeout=seconds + 5,
                    check=False,
                )
            except CommandFailed:
                raise _late(key, host, seconds) from None
            output.seek(0)
            said = output.read().decode(errors="replace")
        if done.code in _TIMED_OUT:
            raise _late(key, host, seconds)
        if done.code not in (STATE_CODES if key == "state" else (0,)):
            shown = _short(_without_secrets(said, words))
            raise PlatformError(
                f"platform.power.{key} failed for host {host} (exit code {done.code}): {shown}"
            ).about(f"platform.power.{key}")
        return _without_secrets(said, words)


_TIMED_OUT = (124, 137, -9)
"""How timeout(1) ends if the time was over, and if the command also had to be killed."""

_SECRET = re.compile(r"pass|secret|token|key|cred", re.IGNORECASE)


def _words(command: str, known: Mapping[str, str]) -> list[str]:
    """The words of a command, with the host's name and address in them."""
    words = shlex.split(command)
    for name, value in known.items():
        words = [word.replace(f"{{{name}}}", value) for word in words]
    return words


def _environment(inherited: Mapping[str, str], known: Mapping[str, str]) -> dict[str, str]:
    """That of this process, without pgstead's own passwords, and with the host."""
    kept = {name: one for name, one in inherited.items() if not name.startswith("PGSTEAD_")}
    return {**kept, **{f"PGSTEAD_{name.upper()}": one for name, one in known.items()}}


def _without_secrets(said: str, words: list[str]) -> str:
    """What a command wrote, without the passwords that it may have been given."""
    found = {one for one in _secrets(words) if len(one) >= SHORTEST}
    for secret in sorted(found, key=len, reverse=True):
        said = said.replace(secret, "***")
    return redact(said)


def _secrets(words: list[str]) -> Iterator[str]:
    """Values of options and variables whose names tell; of short options, those for passwords."""
    for option, value in pairwise(words):
        if option in ("-P", "-p") or (option.startswith("--") and _SECRET.search(option)):
            yield value
    for word in words:
        name, equals, value = word.partition("=")
        if equals and value and _SECRET.search(name):
            yield value
    yield from (value for name, value in os.environ.items() if value and _SECRET.search(name))


def _last_word(line: str) -> str:
    words = line.split()
    return words[-1].strip("\"'.,").lower() if words else ""


def _short(said: str) -> str:
    return " ".join(tail(said, 3).split())[:SHOWN] or "no output"


def _late(key: str, host: str, seconds: int) -> PlatformError:
    return PlatformError(
        f"platform.power.{key} did not end within {seconds} s for host {host}"
    ).about(f"platform.power.{key}")


def _addresses_of_this() -> frozenset[str]:
    """The addresses of this computer."""
    return frozenset(one.address for each in psutil.net_if_addrs().values() for one in each)
