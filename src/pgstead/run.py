"""The only place that starts other programs: argument lists, and errors that can be pasted.

Secrets are passed by `stdin` or in files, never as arguments: arguments are shown in errors,
and every user of the machine can read them while the program runs.
"""

from __future__ import annotations

import os
import pwd
import shlex
import signal
import subprocess
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import IO, Any

from pgstead import agent, deadline, debug_log
from pgstead.errors import CommandFailed, MissingSoftware

TAIL_LINES = 15
"""How many of the last lines of standard error an error message quotes."""

LOGGED_LINES = 5
"""The same for the debug log."""

LONGEST_WORD = 120
"""In a message or the debug log. A longer one is a program or an encoded request."""


@dataclass(frozen=True, slots=True)
class Finished:
    """How a program ended: its exit code (negative: the signal) and what it wrote."""

    argv: tuple[str, ...]
    code: int
    stdout: str
    stderr: str


def run(
    argv: Sequence[str | Path],
    *,
    user: str | None = None,
    stdin: str | None = None,
    env: Mapping[str, str] | None = None,
    cwd: Path | None = None,
    output: IO[bytes] | None = None,
    timeout: float = 60.0,
    check: bool = True,
    logged_as: str = "",
) -> Finished:
    """Run a program to its end, or until the caller's `deadline`.

    Args:
        argv: The program and its arguments.
        user: Become this user first; needs root.
        stdin: What the program reads on standard input; nothing by default.
        env: The whole environment; by default that of this process.
        cwd: The folder to run in.
        output: A file that takes standard output and standard error. It outlives us: the
            program does not die of a closed pipe when pgstead is killed.
        timeout: Seconds after which the program is killed.
        check: Raise when the exit code is not 0.
        logged_as: What the debug log calls it, in place of its words.

    Raises:
        MissingSoftware: There is no such program.
        CommandFailed: It ended with an error, or did not end in time.
    """
    words = tuple(str(word) for word in argv)
    deadline.check()
    start = partial(
        subprocess.Popen,
        words,
        stdin=subprocess.DEVNULL if stdin is None else subprocess.PIPE,
        stdout=output or subprocess.PIPE,
        stderr=output or subprocess.PIPE,
        env=None if env is None else dict(env),
        cwd=cwd,
        encoding="utf-8",
        errors="replace",
        # Ctrl-C on the terminal is for pgstead alone, which lets the program finish.
        start_new_session=True,
        **identity(user),
    )
    collect = _output_by_deadline if deadline.is_set() else _output
    try:
        with debug_log.call(logged_as or f"run {brief(words)}") as call:
            process = start()
            stdout, stderr = collect(process, stdin, timeout)
            call.outcome = outcome(process.returncode, stderr or "")
    except subprocess.TimeoutExpired as error:
        raise CommandFailed(
            f"{shlex.join(words)} did not end within {timeout:g} s",
            hint="run it by hand to see what it waits for",
        ) from error
    except OSError as error:
        raise _not_started(words, error) from error
    finished = Finished(words, process.returncode, stdout or "", stderr or "")
    if check and finished.code != 0:
        raise failure(finished)
    return finished


def brief(argv: Sequence[str]) -> str:
    """A command for the debug log: without the programs and requests that are sent with it."""
    words = map(agent.name_of, argv)
    return shlex.join("..." if _is_body(word) else word for word in words)


def _is_body(word: str) -> bool:
    return len(word) > LONGEST_WORD or "\n" in word or word.startswith("{")


def outcome(code: int, stderr: str) -> str:
    """How a program ended, for the debug log."""
    return f"exit code {code}: {tail(stderr, LOGGED_LINES)}".removesuffix(": ") if code else "ok"


def _output(process: subprocess.Popen[str], stdin: str | None, timeout: float) -> tuple[str, str]:
    with process:
        try:
            return process.communicate(stdin, timeout)
        except BaseException:
            process.kill()
            raise


def _output_by_deadline(
    process: subprocess.Popen[str], stdin: str | None, timeout: float
) -> tuple[str, str]:
    """Another thread waits for the program: one that hangs in a disk does not die when killed."""

    def kill() -> None:
        if process.returncode is None:
            with suppress(ProcessLookupError, PermissionError):
                os.killpg(process.pid, signal.SIGKILL)

    with deadline.ended_at_exit(kill):
        try:
            return deadline.Question(partial(_output, process, stdin, timeout)).answer()
        finally:
            kill()


def identity(user: str | None) -> dict[str, Any]:
    """The arguments that make `subprocess` switch to that user, without any of our groups."""
    if user is None:
        return {}
    try:
        entry = pwd.getpwnam(user)
    except KeyError:
        raise MissingSoftware(f"there is no user {user!r} on this machine") from None
    if entry.pw_uid == os.geteuid():
        return {}
    groups = os.getgrouplist(user, entry.pw_gid)
    return {"user": entry.pw_uid, "group": entry.pw_gid, "extra_groups": groups}


def failure(finished: Finished) -> CommandFailed:
    """The error for a program that failed: the command, ready to paste, and its last lines."""
    why = tail(finished.stderr) or tail(finished.stdout) or "it wrote nothing"
    ended = f"exit code {finished.code}" if finished.code >= 0 else f"signal {-finished.code}"
    return CommandFailed(
        f"{shlex.join(finished.argv)} failed ({ended}): {why}",
        hint="run the command by hand to see more",
    )


def tail(text: str, lines: int = TAIL_LINES) -> str:
    """The last lines of `text`, without blank ends; all of them for 0."""
    return "\n".join(text.strip().splitlines()[-lines:])


def _not_started(words: tuple[str, ...], error: OSError) -> MissingSoftware | CommandFailed:
    if isinstance(error, FileNotFoundError) and error.filename == words[0]:
        return MissingSoftware(
            f"the program {words[0]} is not installed",
            hint="`pgstead doctor` lists what is missing and how to install it",
        )
    return CommandFailed(f"{shlex.join(words)} could not be started: {error.strerror or error}")
