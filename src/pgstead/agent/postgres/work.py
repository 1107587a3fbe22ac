"""What the programs that work on a data folder have done so far, as the kernel counts it.

A server that is being copied, replays WAL or shuts down takes no queries, so /proc is asked.
"""

from __future__ import annotations

import json
import os
import pwd
import re
import struct
import sys
from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import NamedTuple

from pgstead.agent.common.files import read_text
from pgstead.agent.common.mounts import nearest_existing
from pgstead.agent.common.pgdata import IN_PRODUCTION, read_control, read_postmaster
from pgstead.agent.common.progress import progress_text
from pgstead.agent.common.wal import WAL_FILE_NAME, segment_begin

COPYING_DATA, REWINDING, STARTING, RUNNING, STOPPING = (
    "copying",
    "rewinding",
    "starting",
    "running",
    "shutting down",
)

CRASH_RECOVERY = "crash recovery"
LET_IT_FINISH = "it starts by itself afterwards, and a restart would begin the recovery again"

_SHUTTING_DOWN, _IN_CRASH_RECOVERY = 3, 4
"""Of `DBState` in pg_control.h."""

_REDO_OFFSET = 40
"""Of `checkPointCopy.redo` in ControlFileData."""

_ONLY_LOGS = 1 << 16
"""A server that has written fewer bytes has not begun a checkpoint."""


class Work(NamedTuple):
    """One reading; amounts are in bytes.

    `stage` is empty if neither a server runs nor a copy is made. `process` is the id of the one
    that does it, and `written` what the copy, the rewind or the checkpoints have written. `disk`
    counts all traffic of the folder's disk, but is 0 unless this work is waiting for that disk.
    `replayed` is a position, and so is `wal_end`, an estimate. `ticks` is the processor time of
    other programs that name the folder. `size` is only known without a stage, and `dirty` is what
    the machine has yet to write.
    """

    stage: str = ""
    process: int = 0
    written: int = 0
    disk: int = 0
    replayed: int = 0
    wal_end: int = 0
    streams: bool = False
    ticks: int = 0
    size: int = 0
    dirty: int = 0


class _Process(NamedTuple):
    pid: int
    parent: int
    name: str
    state: str
    ticks: int
    argv: list[str]

    @property
    def title(self) -> str:
        return " ".join(self.argv)

    def read(self, name: str) -> str:
        return _proc(f"{self.pid}/{name}")

    def moved(self, counter: str = "wchar") -> int:
        """With what its ended children have."""
        return _number(self.read("io"), counter)


def _proc(name: str) -> str:
    with suppress(OSError), open(f"/proc/{name}", "rb") as file:
        return os.fsdecode(file.read())
    return ""


def _number(text: str, name: str) -> int:
    match = re.search(rf"^{name}:? +(\d+)", text, re.MULTILINE)
    return int(match[1]) if match else 0


def _processes() -> Iterator[_Process]:
    for pid in filter(str.isdigit, os.listdir("/proc")):
        head, _, tail = _proc(f"{pid}/stat").rpartition(")")
        if stat := tail.split():  # see proc(5)
            name, argv = head.partition("(")[2], _proc(f"{pid}/cmdline").split("\0")
            yield _Process(int(pid), int(stat[1]), name, stat[0], sum(map(int, stat[11:15])), argv)


def _is_server(process: _Process, folder: str) -> bool:
    """In a container the folder has another path."""
    with suppress(OSError):
        return process.name == "postgres" and os.path.samefile(f"/proc/{process.pid}/cwd", folder)
    return False


def _names(process: _Process, folder: str) -> bool:
    restores = process.name == "pgbackrest" and "restore" in process.argv
    words = [*process.argv, *(process.read("environ").split("\0") if restores else ())]
    return any(word == folder or word.endswith(f"={folder}") for word in words)


def _with_children(parents: list[_Process], everyone: list[_Process]) -> list[_Process]:
    family = list(parents)
    for parent in family:
        family += [
            child for child in everyone if child.parent == parent.pid and child not in family
        ]
    return family


def _first(processes: list[_Process]) -> _Process:
    """The one that has started the others."""
    pids = {process.pid for process in processes}
    return next(process for process in processes if process.parent not in pids)


def _disk_traffic(folder: str, processes: Iterable[_Process]) -> int:
    """Only this shows an fsync. Without a device of its own, as with btrfs, all disks count."""
    if not any(process.state == "D" for process in processes):
        return 0
    device = os.stat(nearest_existing(folder)).st_dev
    if stat := read_text(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat"):
        return 512 * sum(map(int, stat.split()[2:7:4]))
    return 1024 * sum(_number(_proc("vmstat"), name) for name in ("pgpgin", "pgpgout"))


def _files(folder: str) -> Iterator[tuple[str, os.stat_result]]:
    for parent, _, names in os.walk(folder):
        for name in names:
            with suppress(OSError):
                yield name, os.lstat(f"{parent}/{name}")


def _replay(folder: str, startup: _Process) -> tuple[int, int]:
    """Where the file begins that it replays, and where the one that was written last does.

    In single-user mode it has no title, but holds the file open.
    """
    names = startup.title.split()
    with suppress(OSError):
        for number in os.listdir(f"/proc/{startup.pid}/fd"):
            names.append(os.path.basename(os.readlink(f"/proc/{startup.pid}/fd/{number}")))
    replayed = next(filter(WAL_FILE_NAME.fullmatch, names), None)
    wal = [
        (stat.st_mtime, name, stat.st_size)
        for name, stat in _files(f"{folder}/pg_wal/")
        if WAL_FILE_NAME.fullmatch(name)
    ]
    size = max((size for _, _, size in wal), default=0)
    if not replayed or not size:
        return 0, 0
    return segment_begin(replayed, size), segment_begin(max(wal)[1], size)


def _server_work(folder: str, servers: list[_Process]) -> Work:
    def titled(*words: str) -> list[_Process]:
        return [server for server in servers if set(words) & set(server.title.split())]

    status = read_postmaster(folder).status
    stage = {"ready": RUNNING, "standby": RUNNING, "stopping": STOPPING}.get(status, STARTING)
    startup, writers = titled("startup", "--single"), titled("checkpointer", "--single")
    replayed, wal_end = _replay(folder, startup[0]) if startup else (0, 0)
    return Work(
        stage,
        _first(servers).pid,
        written=sum(writer.moved() for writer in writers),
        disk=_disk_traffic(folder, [*startup, *writers]),
        replayed=replayed,
        wal_end=wal_end,
        streams=bool(titled("walreceiver")),
    )


def _copy_work(folder: str, programs: list[_Process]) -> Work:
    for name in ("pg_rewind", "pg_basebackup", "pgbackrest"):
        copiers = [program for program in programs if program.name == name]
        if not copiers:
            continue
        first = _first(copiers)
        if name == "pgbackrest" and "restore" not in first.argv:
            continue
        # pg_basebackup's child receives WAL, which goes on while the copy stalls.
        working = copiers if name == "pgbackrest" else [first]
        written = sum(copier.moved() for copier in working)
        disk = _disk_traffic(folder, working)
        if name == "pg_rewind":  # it first reads the WAL since the last common checkpoint
            return Work(REWINDING, first.pid, written + first.moved("rchar"), disk)
        return Work(COPYING_DATA, first.pid, written, disk)
    return Work(size=sum(stat.st_size for _, stat in _files(folder)))


def measure(folder: str, *, of_others: bool = False) -> Work:
    """With `of_others`, `disk` is about other programs that name the folder, not its server."""
    everyone = list(_processes())
    servers = [process for process in everyone if _is_server(process, folder)]
    naming = [process for process in everyone if process not in servers and _names(process, folder)]
    others = _with_children(naming, everyone)
    work = _server_work(folder, servers) if servers else _copy_work(folder, others)
    return work._replace(
        disk=_disk_traffic(folder, others) if of_others else work.disk,
        ticks=sum(process.ticks for process in others),
        dirty=1024 * sum(_number(_proc("meminfo"), name) for name in ("Dirty", "Writeback")),
    )


def crash_recovery(folder: str) -> str:
    """How far the folder's server is in its crash recovery, in words; empty if it is in none.

    Patroni calls a server `stopped` while it recovers in single-user mode. initdb uses that mode
    too, with `-O`.
    """
    try:
        servers = [process for process in _processes() if _is_server(process, folder)]
        if not servers or any("-O" in server.argv for server in servers):
            return ""
        state, work = read_control(folder)[0], _server_work(folder, servers)
        with open(f"{folder}/global/pg_control", "rb") as file:
            (redo,) = struct.unpack_from("Q", file.read(), _REDO_OFFSET)
    except (OSError, struct.error):
        return ""
    is_unclean = work.stage == STARTING and state in (IN_PRODUCTION, _SHUTTING_DOWN)
    if state != _IN_CRASH_RECOVERY and not is_unclean:
        return ""
    if work.replayed:
        done, total = (max(position - redo, 0) for position in (work.replayed, work.wal_end))
        return f"replaying WAL, {progress_text(done, total)}"
    if work.written > _ONLY_LOGS:
        return "writing its checkpoint"
    return "syncing its files"


def _print_work(marked: str, whose: str) -> None:
    """The folder comes with `/.` at its end, so that this command is not one that names it."""
    folder = marked.removesuffix("/.")
    owner = os.lstat(nearest_existing(folder))
    if os.geteuid() == 0 and owner.st_uid != 0:
        groups = [user.pw_gid for user in pwd.getpwall() if user.pw_uid == owner.st_uid]
        os.setgroups([])
        os.setgid(groups[0] if groups else owner.st_gid)  # /proc compares the group, too
        os.setuid(owner.st_uid)
    if whose == "recovery":
        print(crash_recovery(folder))
    else:
        print(json.dumps(measure(folder, of_others=whose == "others")))


if __name__ == "__main__":
    _print_work(*sys.argv[1:])
