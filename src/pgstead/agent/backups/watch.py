"""Waiting for long work, for as long as it gets on."""

from __future__ import annotations

import os
import signal
import subprocess
import tempfile
import time
from collections.abc import Callable, Mapping, Sequence
from functools import partial

from pgstead.agent.backups.confinement import confine
from pgstead.agent.backups.disks import PG_WAL, bytes_in, disk_bytes, disk_of, free_bytes, names_in
from pgstead.agent.backups.server import Failure, Server
from pgstead.agent.common.process import Completed, end_process, start_program
from pgstead.agent.common.progress import progress_text
from pgstead.agent.common.work import stat_of, work_of

RESERVE = 64 << 20
"""Bytes that a copy leaves free on each disk: the running server needs them for its WAL."""

HEADROOM = 2 << 30
"""The most that a check leaves free for growing tables, and again for a backlog of WAL."""


def reserve_of(server: Server, folder: str) -> int:
    """The bytes that a copy leaves free on that disk. A check is never urgent, and leaves more."""
    if not server.max_wal_size:
        return RESERVE
    reserve = max(RESERVE, min(disk_bytes(folder) // 10, HEADROOM))
    wal = f"{server.data}/{PG_WAL}"
    if disk_of(folder) == disk_of(wal):
        reserve += max(0, server.max_wal_size - bytes_in(wal)) + min(server.max_wal_size, HEADROOM)
    return reserve


def with_time_left(doing: str, total: int) -> Callable[[int], str]:
    """For work that begins now: its progress in words, from the bytes that are done."""
    began = time.monotonic()

    def words(done: int) -> str:
        return f"{doing}, {progress_text(done, total, done / max(time.monotonic() - began, 1))}"

    return words


class Watch:
    """Reports the progress of this program's children, and raises `Failure` once there is none.

    Progress is a MiB that was read or written, or a second of a processor: more than a program
    needs to poll or to try again. `folders` are those that must not fill their disks.
    """

    def __init__(self, server: Server, folders: Sequence[str] = ()) -> None:
        self.server, self.folders = server, folders
        self.looked = self.moved = time.monotonic()
        self.work, self.read, self.written = 0.0, 0, 0

    def look(self, progress: Callable[[], str], last_words: Callable[[], str]) -> None:
        """Call this often: it looks once a second."""
        now = time.monotonic()
        if now - self.looked < 1:
            return
        work, read, written = work_of(_descendants())
        self.looked, self.read, self.written = now, max(self.read, read), max(self.written, written)
        self.server.touch("watched")
        if abs(work - self.work) >= 1:
            self.work, self.moved = work, now
        self.server.report(progress())
        if now - self.moved > self.server.patience:
            words = f"no progress for {self.server.patience:g} s while {progress()}"
            raise Failure("; ".join(filter(None, (words, last_words()))), kind="stalled")
        self.check_room()

    def check_room(self) -> None:
        """A restore that overwrites a stopped server's data may use the last of the room."""
        runs = self.server.max_wal_size or os.path.exists(f"{self.server.data}/postmaster.pid")
        for folder in self.folders if runs else ():
            if free_bytes(folder) < reserve_of(self.server, folder):
                words = f"the disk of {folder} is nearly full"
                raise Failure(words, hint="free disk space", kind="no room")

    def run(
        self,
        words: Sequence[str],
        progress: Callable[[], str],
        environment: Mapping[str, str] | None = None,
        *,
        stdin: str = "",
        folder: str = "/",
    ) -> Completed:
        """Run a program to its end, in a folder; by default with the server's environment."""
        environment = environment or self.server.environment()
        with tempfile.TemporaryFile() as given:
            given.write(os.fsencode(stdin))
            given.seek(0)
            dies = partial(confine, signal.SIGTERM)
            process = start_program(
                words, environment, cwd=folder, stdin=given, start_new_session=True, preexec_fn=dies
            )
        try:
            while True:
                try:
                    said, complained = map(os.fsdecode, process.communicate(timeout=1))
                except subprocess.TimeoutExpired as late:
                    self.look(progress, partial(_last_line, late.stderr))
                else:
                    return Completed(words, process.returncode, said, complained)
        finally:
            end_process(process)


def _last_line(output: bytes | None) -> str:
    return os.fsdecode(output or b"").strip().rpartition("\n")[2]


def _descendants() -> list[str]:
    children: dict[str, list[str]] = {}
    for pid in filter(str.isdigit, names_in("/proc")):
        if stat := stat_of(pid):
            children.setdefault(stat[1], []).append(pid)
    family = list(children.get(str(os.getpid()), ()))
    for pid in family:
        family.extend(children.get(pid, ()))
    return family
