"""Into a machine of the local platform: its paths are below its folder."""

from __future__ import annotations

import io
import os
import shutil
import time
from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass, replace
from itertools import chain
from pathlib import Path
from typing import IO

from pgstead.agent.services.states import ServiceState
from pgstead.errors import CommandFailed, MissingSoftware, PlatformError
from pgstead.machine import File
from pgstead.programs import SYSTEM_PATH
from pgstead.reach.base import Finished, logged
from pgstead.run import identity, run

FOLLOW_SECONDS = 0.2
"""Seconds between two looks at a log that is followed."""

SETPRIV = Path("/usr/bin/setpriv")
"""Changes the user. To do that itself, Python copies its whole process: 10 ms for each command.

It starts as root in the command's environment, so that must hold nothing that loads code.
"""

BLOCK = 1 << 16
"""Bytes of a log that are read at once, from its end."""


@dataclass(frozen=True)
class LocalReach:
    """Implements `reach.base.Reach` for a folder on this machine.

    `place` gives the real path of a machine's path, and `log` that of a service's log; `text`
    replaces tokens; `write` writes a file whole or not at all; `acting` accesses files as the
    servers' user, whose name is `user` if pgstead has to switch to it; commands get
    `environment` and run in `folder`; `service_states` tells how services are.
    """

    machine: str
    folder: Path
    place: Callable[[str], Path]
    log: Callable[[str], Path]
    text: Callable[[str], str]
    write: Callable[[Path, File], object]
    acting: Callable[[], AbstractContextManager[None]]
    environment: Mapping[str, str]
    user: str | None = None
    service_states: Callable[[Sequence[str]], Sequence[ServiceState]] = lambda _: ()

    def push(self, file: File) -> None:
        """Write the file whole or not at all."""
        place, text = self.place(file.path), self.text(file.content)
        with self.acting():
            self.write(place, replace(file, content=text))

    def run(
        self, argv: Sequence[str], *, timeout: float = 60.0, stdin: str | None = None
    ) -> Finished:
        """Run a command as the servers' user; its words may hold tokens.

        It runs in the machine's folder, or in / if there is no folder yet.
        """
        words = [self.text(word) for word in argv]
        try:
            switch = self._switch(words[0])
            done = run(
                [*switch, *words],
                user=None if switch else self.user,
                stdin=stdin,
                env=self.environment,
                cwd=self.folder if self.folder.is_dir() else Path("/"),
                timeout=timeout,
                check=False,
                logged_as=f"run {logged(self.machine, words)}",
            )
        except (CommandFailed, MissingSoftware) as error:
            raise PlatformError(f"{self.machine}: {error.message}", hint=error.hint) from error
        return Finished(done.code, done.stdout, done.stderr)

    def _switch(self, program: str) -> tuple[str, ...]:
        """Words that run a program as the servers' user, if it and `SETPRIV` are there."""
        if self.user is None or not SETPRIV.is_file() or SETPRIV.is_symlink():  # BusyBox cannot
            return ()
        who = identity(self.user)
        if not who or not shutil.which(program, path=self.environment.get("PATH")):
            return ()
        ids = (f"--reuid={who['user']}", f"--regid={who['group']}")
        return (str(SETPRIV), *ids, "--init-groups", "--")

    def read(self, path: str) -> str | None:
        place = self.place(path)
        try:
            with self.acting():
                return place.read_bytes().decode(errors="replace")
        except FileNotFoundError, NotADirectoryError:
            return None
        except OSError as error:
            raise PlatformError(f"{place} cannot be read: {error.strerror}") from error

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

        Raises `PlatformError` if there is no such log.
        """
        path = self.log(service)
        log = self._open(path)
        if log is None:
            raise PlatformError(
                f"machine {self.machine} has no log of a service {service!r}",
                hint=f"it has logs of: {', '.join(self._services(path.parent)) or 'none'}",
            )
        with log:
            if until is not None:  # only the caller can read the lines' times
                yield from (line.rstrip("\n") for line in chain(self._older(path, since or 0), log))
                return
            start = _before_last(log, lines)
            log.seek(start)
            older = [] if since is None or start else self._older(path, since)
            yield from (line.rstrip("\n") for line in deque(chain(older, log), maxlen=lines))
            if not follow:
                return
            yield from _until_rotated(path, log)
        while True:
            with self._open(path) or io.StringIO() as log:
                yield from _until_rotated(path, log)

    def _older(self, path: Path, since: float) -> Iterator[str]:
        """The lines of older logs (`platforms.local.rotation`) that were written to since then."""
        with self.acting():
            found = [(one.stat().st_mtime, one) for one in path.parent.glob(f"{path.name}.[0-9]")]
        for changed, one in sorted(found):
            log = self._open(one) if changed >= since else None
            if log is not None:
                with log:
                    yield from log

    def _services(self, folder: Path) -> list[str]:
        with self.acting():
            return sorted(path.stem for path in folder.glob("*.log"))

    def _open(self, path: Path) -> IO[str] | None:
        try:
            with self.acting():
                return path.open(encoding="utf-8", errors="replace", newline="\n")
        except FileNotFoundError:
            return None
        except OSError as error:
            raise PlatformError(f"{path} cannot be read: {error.strerror}") from error


def on_this_computer(user: str | None) -> LocalReach:
    """A way to run commands here that belong to no machine, as the given user if there is one."""
    return LocalReach(
        machine="this computer",
        folder=Path("/"),
        place=Path,
        log=Path,
        text=str,
        write=lambda path, file: path.write_text(file.content, encoding="utf-8"),
        acting=nullcontext,
        environment={"PATH": SYSTEM_PATH, "LANG": "C.UTF-8"},
        user=user,
    )


def _before_last(log: IO[str], lines: int) -> int:
    """A position after which a log has more than that many lines, or its start."""
    position, found = os.fstat(log.fileno()).st_size, 0
    while position and found <= lines:
        size = min(BLOCK, position)
        position -= size
        found += os.pread(log.fileno(), size, position).count(b"\n")
    return position


def _until_rotated(path: Path, log: IO[str]) -> Iterator[str]:
    """New lines of an open log, until it is rotated or truncated."""
    begun = ""
    while True:
        read = log.readline()
        begun += read
        if begun.endswith("\n"):
            yield begun.rstrip("\n")
            begun = ""
        elif not read:
            if _is_another(path, log):
                return
            # A plain pause: there is no condition to wait for, only new lines.
            time.sleep(FOLLOW_SECONDS)


def _is_another(path: Path, log: IO[str]) -> bool:
    """Whether the file at `path` is not the open log any more; a missing file does not count."""
    if isinstance(log, io.StringIO):
        return path.exists()
    try:
        there = path.stat()
    except OSError:
        return False
    here = os.fstat(log.fileno())
    return (there.st_dev, there.st_ino) != (here.st_dev, here.st_ino) or (
        there.st_size < log.tell()
    )
