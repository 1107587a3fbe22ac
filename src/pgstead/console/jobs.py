"""Changes that were started from the console: commands with a log, which outlive it.

Each is a child process of its own session. Its files lie beside the stack's state, so that every
console sees them, also one that is started later.
"""

from __future__ import annotations

import fcntl
import os
import shlex
import sys
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path

from pgstead.engine.state.lock import try_lock
from pgstead.errors import Refused
from pgstead.redaction import redact
from pgstead.run import run

FOLDER = "jobs"
KEPT = 20
"""Older logs are deleted."""

SHOWN = 64 * 1024
"""Bytes of a log that the page shows, from its end."""

_STAMP = "%Y%m%dT%H%M%S%fZ"
_BEHIND = '("$@"; printf %s $? >"$0") &'
"""A shell's command: run a program in the background, and keep its exit code in a file."""


@dataclass(frozen=True, slots=True)
class Job:
    """A command that was started; `code` is None while it runs.

    `killed` tells that it ended without an exit code.
    """

    name: str
    command: str
    started: datetime
    code: int | None = None
    killed: bool = False
    seconds: float | None = None

    @property
    def running(self) -> bool:
        return self.code is None and not self.killed

    @property
    def ended(self) -> datetime | None:
        """When it ended, if that is known."""
        return None if self.seconds is None else self.started + timedelta(seconds=self.seconds)

    @property
    def kind(self) -> str:
        """What it does, as the command line calls it: `up`, `switchover`, `backup`."""
        return self.name.partition("-")[2]


class Jobs:
    """The jobs of one stack; `folder` is the stack's own."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder / FOLDER

    def start(self, kind: str, file: Path, *words: str) -> Job:
        """Run `pgstead KIND FILE WORDS` in the background. Raises `Refused` while another runs."""
        self._folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        with (self._folder / "starting").open("w") as starting:
            fcntl.flock(starting, fcntl.LOCK_EX)  # other browsers and other consoles wait
            if (last := self.latest()) and last.running:
                raise Refused(
                    f"`{last.command}` is still running", hint="wait until it has finished"
                )
            self._drop_old()
            name = f"{datetime.now(UTC):{_STAMP}}-{kind}"
            log, ends = self._folder / f"{name}.log", self._folder / f"{name}.code"
            command = ("pgstead", kind, str(file), *words)
            number = os.open(log, os.O_RDWR | os.O_CREAT | os.O_EXCL | os.O_APPEND, 0o600)
            with os.fdopen(number, "wb") as output:
                output.write(f"$ {shlex.join(command)}\n".encode())
                output.flush()
                fcntl.flock(output, fcntl.LOCK_EX)  # the command keeps it, however this one ends
                program = (sys.executable, "-m", *command)
                run(("/bin/sh", "-c", _BEHIND, ends, *program), output=output)
            return self._read(log)

    def latest(self) -> Job | None:
        logs = self._logs()
        return self._read(logs[-1]) if logs else None

    def log(self, name: str) -> str | None:
        """The end of a job's log; None if there is no such job."""
        found = next((log for log in self._logs() if log.stem == name), None)
        if found is None:
            return None
        with found.open("rb") as file:
            file.seek(max(0, found.stat().st_size - SHOWN))
            return redact(file.read().decode(errors="replace"))

    def _logs(self) -> list[Path]:
        return sorted(self._folder.glob("*.log"))

    def _read(self, log: Path) -> Job:
        with log.open("rb") as file:
            command = file.readline().decode(errors="replace").removeprefix("$ ").strip()
            free = try_lock(file.fileno(), fcntl.LOCK_SH)
        ends = log.with_suffix(".code")
        code, ended = None, 0.0
        with suppress(OSError, ValueError):
            code, ended = int(ends.read_text(encoding="ascii")), ends.stat().st_mtime
        started = datetime.strptime(log.stem.partition("-")[0], _STAMP).replace(tzinfo=UTC)
        seconds = None if code is None else max(0.0, ended - started.timestamp())
        return Job(log.stem, command, started, code, free and code is None, seconds)

    def _drop_old(self) -> None:
        for log in self._logs()[: -KEPT + 1]:
            log.with_suffix(".code").unlink(missing_ok=True)
            log.unlink(missing_ok=True)
