"""Starts programs, and ends them."""

from __future__ import annotations

import os
import pwd
import signal
import subprocess
import sys
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any

Child = subprocess.Popen[bytes]
Completed = subprocess.CompletedProcess[str]

TIMED_OUT = 124
"""The exit code of a program that was ended because its time was over, as with timeout(1)."""

SERVICE_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"


def start_program(
    argv: Sequence[object], environment: Mapping[str, str] | None = None, **options: Any
) -> Child:
    """Start a program without input, with pipes for its output. `options` are those of `Popen`."""
    streams = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
    return subprocess.Popen(list(map(str, argv)), env=environment, **{**streams, **options})


def run_program(
    argv: Sequence[object],
    environment: Mapping[str, str] | None = None,
    seconds: float | None = None,
    stdin: str = "",
    *,
    errors: str = "replace",
    **options: Any,
) -> Completed:
    """Run a program to its end. Raises `OSError` if it cannot be started.

    With `seconds`, it leads a session, so that its children end with it when the time is over.
    Without them it stays in this process group. `errors` is for output that is not UTF-8.
    """
    options = {"stdin": subprocess.PIPE, "start_new_session": seconds is not None, **options}
    process = start_program(argv, environment, **options)
    try:
        output = process.communicate(stdin.encode(errors=errors), seconds)
    except subprocess.TimeoutExpired:
        late = f"{os.path.basename(str(argv[0]))} did not end within {seconds:g} s"
        return Completed(process.args, TIMED_OUT, "", late)
    finally:
        end_process(process)
    texts = ((stream or b"").decode(errors=errors) for stream in output)
    return Completed(process.args, process.returncode, *texts)


def run_attached(argv: Sequence[str]) -> int:
    """Run a program with the input and output of this one, and give its exit code."""
    return subprocess.call(argv)


def output_or_exit(*argv: str) -> str:
    """What a program prints. If it fails, this one ends with the reason."""
    done = run_program(argv)
    if done.returncode != 0:
        sys.exit(f"{argv[0]} failed: {reason_of(done)}")
    return done.stdout


def time_limited(argv: Sequence[str], seconds: int, grace: int = 5) -> list[str]:
    """A command line whose time limit holds even if the caller is killed."""
    if sys.platform != "linux":  # only the operator's computer, which has all of pgstead
        return [sys.executable, "-m", "pgstead.time_limit", str(grace), str(seconds), *argv]
    return ["timeout", "-k", str(grace), str(seconds), *argv]


def has_ended(process: Child, seconds: float = 0) -> bool:
    """Whether a child has ended, or does within these seconds."""
    with suppress(subprocess.TimeoutExpired):
        process.wait(seconds)
    return process.returncode is not None


def end_process(process: Child) -> None:
    """End a child unless it has ended, with its process group if it leads one."""
    for number in (signal.SIGTERM, signal.SIGKILL):
        if process.poll() is None:
            with suppress(ProcessLookupError):
                leads = os.getpgid(process.pid) == process.pid
                (os.killpg if leads else os.kill)(process.pid, number)
            has_ended(process, 2)
    for pipe in filter(None, (process.stdin, process.stdout, process.stderr)):
        with suppress(OSError):
            pipe.close()


def send_signal(pid: int, number: int) -> None:
    """Send a signal to a process, unless it has ended."""
    with suppress(ProcessLookupError):
        os.kill(pid, number)


def reason_of(done: Completed) -> str:
    """Why a program failed, in one line of its own words."""
    lines = [line.strip() for line in (done.stderr or done.stdout).splitlines() if line.strip()]
    # pgBackRest's error may be followed by many hints.
    errors = [line for line in lines[:-3] if "ERROR: " in line]
    return "; ".join((*errors[-1:], *lines[-3:])) or f"exit code {done.returncode}"


def log_line(text: str) -> None:
    """A line of the service's log."""
    with suppress(OSError):
        sys.stderr.write(f"{time.strftime('%Y-%m-%dT%H:%M:%S+00:00', time.gmtime())} {text}\n")
        sys.stderr.flush()


def become_user(name: str) -> None:
    """Be that user from now on, if this is root. Raises `KeyError` if there is no such user."""
    if os.geteuid() == 0 and (user := pwd.getpwnam(name)).pw_uid != 0:
        os.initgroups(name, user.pw_gid)
        os.setgid(user.pw_gid)
        os.setuid(user.pw_uid)
        os.environ.update(HOME=user.pw_dir, USER=name, LOGNAME=name)


def trial_failure(argv: list[str], seconds: float) -> str | None:
    """Why a trial fails; empty if it passes, and None if it takes longer."""
    try:
        done = run_program(argv, {"PATH": SERVICE_PATH}, seconds=seconds)
    except OSError as error:
        return f"{argv[0]}: {error.strerror}"
    if done.returncode == TIMED_OUT:
        return None
    return reason_of(done).rpartition("; ")[2] if done.returncode else ""
