"""Reach: the small protocol for working on a machine that runs."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import takewhile
from pathlib import Path
from typing import Protocol, Self, runtime_checkable

from pgstead import agent
from pgstead.errors import PgsteadError, PlatformError
from pgstead.machine import File
from pgstead.run import brief, tail

_VARIABLE = re.compile(r"[A-Za-z_]\w*=.*", re.ASCII)


@dataclass(frozen=True, slots=True)
class Finished:
    """How a command on a machine ended."""

    code: int
    stdout: str
    stderr: str

    def reason(self, lines: int = 0) -> str:
        """Why it failed: its standard error, or only so many last `lines`; else its exit code."""
        return tail(self.stderr, lines) or f"exit code {self.code}"

    def check(
        self,
        what: str,
        *,
        lines: int = 0,
        hint: str | None = None,
        error: type[PgsteadError] = PlatformError,
    ) -> Self:
        """Itself if it succeeded. If not, raises that `error` with `what` and the `reason`."""
        if self.code != 0:
            raise error(f"{what}: {self.reason(lines)}", hint=hint)
        return self


def split_variables(argv: Sequence[str]) -> tuple[list[str], list[str]]:
    """The words NAME=VALUE after `env` at the start of a command, and the command without them."""
    variables = list(takewhile(_VARIABLE.fullmatch, argv[1:])) if "env" in argv[:1] else []
    return variables, list(argv[1 + len(variables) :] if variables else argv)


def named(argv: Sequence[str]) -> list[str]:
    """A command's words for a message: a program that is sent with it is named, not quoted."""
    _, argv = split_variables(argv)
    for at, word in enumerate(argv):
        if "\n" in word and at > 1 and argv[at - 1] in ("-c", "-e"):
            is_script = argv[at - 2] == "sh"  # its name follows it
            return named(argv[at + 1 :] if is_script else (argv[at - 2], *argv[at + 1 :]))
    return list(argv)


def logged(machine: str, argv: Sequence[str]) -> str:
    """What the debug log calls a command on a machine."""
    return f"on {machine}: {brief(named([agent.name_of(word) for word in argv]))}"


def as_user(user: str, argv: Sequence[str]) -> list[str]:
    """The command line that runs a command as the user of a service, where `Reach.run` is root.

    It is for every command that opens or changes anything below a folder of that user.
    """
    return ["sh", "-c", f'{agent.source("guests/as-user.sh")}as_user "$@"', "as-user", user, *argv]


class Reach(Protocol):
    """Push a file, run a command, read a file, read logs. Paths are the machine's own."""

    def push(self, file: File) -> None:
        """Write the file whole or not at all, with its owner and mode."""

    def run(self, argv: Sequence[str], *, timeout: float = 60.0) -> Finished:
        """Run a command to its end; a failing one is an answer, not an error."""

    def read(self, path: str) -> str | None:
        """The text of a file, or None where there is none."""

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

        Lines from before `since`, in seconds since 1970, may be left out, but need not be. With
        `until`, the result has at least the last lines before then, and may have others too.
        """


@runtime_checkable
class MovesPaths(Protocol):
    """A way into a machine whose files are not at its own paths, since it shares a system."""

    def place(self, path: str) -> str | Path:
        """Where a path of the machine really is."""


def real_path(reach: Reach, path: str) -> str:
    """A machine's path as somebody who logs in there finds it. Every message names it so."""
    return str(reach.place(path)) if isinstance(reach, MovesPaths) else path
