"""The commands that reach into a Linux guest, whatever transports them."""

from __future__ import annotations

import base64
import json
import re
import shlex
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Protocol

from pgstead import agent
from pgstead.agent.services.states import ServiceState
from pgstead.errors import PlatformError
from pgstead.machine import File, unit_of
from pgstead.reach.base import Finished, named
from pgstead.run import LONGEST_WORD, TAIL_LINES
from pgstead.waiting import pause

FOLLOW_SECONDS = 1.0
"""Seconds between two looks for new lines of a log that is followed."""

INSTALL_SECONDS = 300.0
"""Seconds to unpack and compile the agent's package, which is slow on an emulated machine."""

GRACE = 5
"""Seconds between asking a command to stop and killing it."""

TIMED_OUT = 124
"""The exit code of timeout(1), which other commands may use too..."""

LATE = "pgstead-late"
"""...so standard error has this as well, if `SAY_LATE` followed the command."""

SAY_LATE = f"code=$?; [ $code = {TIMED_OUT} ] && echo {LATE} >&2"
"""Follows a bounded command in a shell; the exit code is in `$code` then."""

_CURSOR = "-- cursor: "
_NAME = re.compile(r"[A-Za-z0-9@_.:-]+")


Text = tuple[str, str, str, int]
"""A file to write: its path, its content, its `File.ownership` and its mode."""


class Transport(Protocol):
    """Runs commands in one guest, as root."""

    @property
    def machine(self) -> str:
        """The name of the machine, for messages."""

    def execute(self, argv: Sequence[str], *, timeout: float) -> Finished:
        """Run a command to its end; a failing one is an answer.

        `timeout` is in seconds. Raises `PlatformError` if the guest cannot be reached, or the
        command does not end in time.
        """

    def write_all(self, files: Sequence[Text]) -> None:
        """Write files with one request, each whole or not at all; no content is in any argument.

        Raises `PlatformError` if one could not be written.
        """

    def close(self) -> None:
        """Close the connection that is kept open between commands."""


@dataclass(frozen=True, slots=True)
class Seen:
    """A file of a guest: its text, its owner's name and its mode."""

    content: str
    owner: str
    mode: int


@dataclass(frozen=True)
class GuestReach:
    """Implements `reach.base.Reach` for a Linux guest with systemd; everything runs as root.

    `text` replaces tokens in what is pushed and run, as the platform does.
    """

    transport: Transport
    text: Callable[[str], str] = str

    def push(self, file: File) -> None:
        """Write the file whole or not at all, with its owner and mode; missing folders are made."""
        self.push_all([file])

    def push_all(self, files: Sequence[File]) -> None:
        """Write many files, each atomically; all that are no packages go with one request."""
        for package in (file for file in files if file.package):  # before their launchers
            self._install(package)
        if plain := [file for file in files if not file.package]:
            self.transport.write_all(
                [(file.path, self.text(file.content), file.ownership, file.mode) for file in plain]
            )

    def _install(self, package: File) -> None:
        self.transport.write_all([(f"{package.path}.json", package.content, "root", 0o600)])
        words = agent.command("files/package_folder.py", package.path)
        done = self.transport.execute(words, timeout=INSTALL_SECONDS)
        check_written(self.transport.machine, package.path, done)

    def run(self, argv: Sequence[str], *, timeout: float = 60.0) -> Finished:
        """Run a command as root; its words may hold tokens."""
        return self.transport.execute([self.text(word) for word in argv], timeout=timeout)

    def read(self, path: str) -> str | None:
        seen = self.look([path])[path]
        return seen.content if seen else None

    def look(self, paths: Sequence[str], *, timeout: float = 60.0) -> Mapping[str, Seen | None]:
        """Text, owner and mode of many files with one request; None for those that do not exist."""
        if not paths:
            return {}
        words = script(agent.source("files/read.sh"), agent.source("files/read.py"), *paths)
        done = self.transport.execute(words, timeout=timeout)
        if done.code != 0:
            raise self._odd(done.reason(TAIL_LINES))
        lines = done.stdout.splitlines()
        if len(lines) != len(paths):
            raise self._odd(f"{len(lines)} files instead of {len(paths)}")
        return {path: _seen(line) for path, line in zip(paths, lines, strict=True)}

    def logs(
        self,
        service: str,
        *,
        follow: bool = False,
        lines: int = 100,
        since: float | None = None,
        until: float | None = None,
    ) -> Iterator[str]:
        """The last lines of a service's log, then new ones as they come.

        Raises `PlatformError` if there is no such service.
        """
        if not _NAME.fullmatch(service):
            raise PlatformError(f"{service!r} is not a valid service name")
        begin = [] if since is None else [f"--since=@{int(since)}"]
        # Without --reverse, the systemd of Debian 12 counts the lines from the journal's end.
        end = [] if until is None else ["--reverse", f"--until=@{int(until) + 1}"]
        found, cursor = self._journal(service, f"--lines={lines}", *begin, *end)
        if end:
            found = _oldest_first(found)
        if not found:
            self._require_unit(service)
        yield from found
        while follow:
            pause(FOLLOW_SECONDS)
            which = f"--after-cursor={cursor}" if cursor else "--lines=all"
            found, new = self._journal(service, which)
            cursor = new or cursor
            yield from found

    def service_states(self, names: Sequence[str]) -> list[ServiceState]:
        """How those services are that are installed. Raises `PlatformError`."""
        units = {unit_of(name): name for name in names}
        done = self.transport.execute(agent.command("services/states.py", *units), timeout=60.0)
        try:
            said = json.loads(done.stdout)
        except ValueError:
            why = done.reason(1)
            raise PlatformError(f"systemd of {self.transport.machine}: {why}") from None
        return [ServiceState(**{**one, "name": units[one["name"]]}) for one in said]

    def close(self) -> None:
        self.transport.close()

    def _journal(self, service: str, *which: str) -> tuple[list[str], str | None]:
        """Lines of the journal, and the cursor after them."""
        unit = f"--unit={service}.service"
        words = ["journalctl", "--quiet", "--no-pager", "--output=short-iso-precise"]
        asked = [*words, "--show-cursor", unit, *which]
        written = self.transport.execute(asked, timeout=60.0).stdout.splitlines()
        if written and written[-1].startswith(_CURSOR):
            return written[:-1], written[-1].removeprefix(_CURSOR)
        return written, None

    def _require_unit(self, service: str) -> None:
        unit = f"{service}.service"
        if self.transport.execute(["systemctl", "cat", "--", unit], timeout=60.0).code == 0:
            return
        words = ["systemctl", "list-units", "--type=service", "--state=running", "--plain"]
        listed = self.transport.execute([*words, "--no-legend"], timeout=60.0).stdout
        running = [line.split()[0].removesuffix(".service") for line in listed.splitlines()]
        raise PlatformError(
            f"machine {self.transport.machine} has no service {service!r}",
            hint=f"these run: {', '.join(running) or 'none'}",
        )

    def _odd(self, why: str) -> PlatformError:
        return PlatformError(f"files of machine {self.transport.machine} cannot be read: {why}")


def _oldest_first(lines: Sequence[str]) -> list[str]:
    """The entries of a journal in reverse order. An entry's further lines are indented."""
    entries = re.split(r"\n(?=\S)", "\n".join(lines))
    return [line for entry in reversed(entries) for line in entry.splitlines()]


def bounded(argv: Sequence[str], seconds: float) -> list[str]:
    """The command with a time limit in the guest itself, so that nothing is left running."""
    usual = agent.command("guests/start.sh")
    return ["timeout", f"--kill-after={GRACE}", f"{seconds:g}", *usual, *argv]


def is_late(code: int, stderr: str) -> bool:
    """Whether a bounded command, followed by `SAY_LATE`, was stopped because its time was over."""
    return code == TIMED_OUT and LATE in stderr


def script(text: str, *words: str) -> list[str]:
    """A shell script with its arguments, `$1`, `$2` and so on."""
    return ["/bin/sh", "-c", text, "sh", *words]


def from_file(path: str, argv: Sequence[str]) -> list[str]:
    """The command with a file of root's as its standard input; the file is removed at once."""
    return ["sh", "-c", 'exec <"$1" && rm -f -- "$1" && shift && exec "$@"', "sh", path, *argv]


def check_written(machine: str, path: str, done: Finished) -> Finished:
    """The result of a command that writes a file. Raises `PlatformError` if it failed."""
    what = f"{path} could not be written on machine {machine}"
    return done.check(what, lines=3, hint="the old file is unchanged")


def described(files: Sequence[Text]) -> str:
    """The files of one request, for `check_written`."""
    return files[0][0] if len(files) == 1 else f"one of {len(files)} files"


def late(machine: str, argv: Sequence[str], seconds: float) -> PlatformError:
    """The error for a command that did not end in time."""
    words = (word if len(word) <= LONGEST_WORD else "..." for word in named(argv))
    return PlatformError(
        f"on machine {machine}, {shlex.join(words)} did not end within {seconds:g} s",
        hint="run it there by hand to see what it waits for",
    )


def _seen(line: str) -> Seen | None:
    if line == "-":
        return None
    mode, owner, *content = line.split(" ")
    text = base64.b64decode(content[0] if content else "").decode(errors="replace")
    return Seen(text, owner, int(mode, 8))
