"""The processes of a stack's machines.

A process belongs to a machine if its environment has the machine's mark, or if one of its
ancestors' has. PostgreSQL's processes overwrite the memory that /proc shows as their
environment; they are recognized by their program and by a working folder inside the machine's
folder.
"""

from __future__ import annotations

import os
import time
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path

import psutil

from pgstead.waiting import latest

MACHINE_MARK = "PGSTEAD_MACHINE"
SERVICE_MARK = "PGSTEAD_SERVICE"

POSTGRES = "postgres"
"""The name of PostgreSQL's processes."""

_PROC = Path("/proc")
WAITING_FOR_LOCK = "flock"
BEFORE_THE_SERVER = ("sh", "env", WAITING_FOR_LOCK)
"""The names of a service's process, one after the other, before it is the server."""

REPLACING_SECONDS = 1.0
"""Seconds that a process may take, on a busy machine, to start another program (execve(2))."""

_DEAD = (psutil.STATUS_ZOMBIE, psutil.STATUS_DEAD)
_STOPPED = (psutil.STATUS_STOPPED, psutil.STATUS_TRACING_STOP)
_TICKS = os.sysconf("SC_CLK_TCK")


@dataclass(frozen=True, slots=True)
class Process:
    """A process. `started`, in clock ticks since the boot, tells it from later ones of its id."""

    pid: int
    parent: int
    started: int
    name: str
    machine: str = ""
    service: str = ""
    state: str = psutil.STATUS_SLEEPING

    @property
    def identity(self) -> str:
        """Unique among all processes since the system started."""
        return f"{self.pid}:{self.started}"


def of_stack(stack_id: str, machines: Path, uid: int) -> list[Process]:
    """All processes of the stack's machines; `machines` is the folder that holds theirs."""
    own = [_marked(one, stack_id, machines) for one in _all(uid)]
    known = {one.pid: one for one in own if one.machine}
    unknown = [one for one in own if not one.machine]
    while True:  # children of children, until no more are found
        found = [
            replace(one, machine=parent.machine, service=parent.service)
            for one in unknown
            if (parent := known.get(one.parent))
        ]
        known.update({one.pid: one for one in found})
        unknown = [one for one in unknown if one.pid not in known]
        if not found:
            return sorted(known.values(), key=lambda one: (one.started, one.pid))


def find(pid: int) -> Process | None:
    """The process of that id, if it lives."""
    return next(iter(_living([pid])), None)


def alive(process: Process) -> bool:
    """Whether exactly that process still lives."""
    now = find(process.pid)
    return now is not None and now.started == process.started


def is_becoming(process: Process) -> bool:
    """Whether it is a server's process that is not the server yet.

    Then it is still the copy of its parent that fork(2) made, or a program that starts the
    server. It may have moved on since it was found, so its name is read again, after its command.
    """
    command = latest(
        lambda: _command(process.pid),
        lambda found: bool(found or find(process.pid) is None),
        deadline=REPLACING_SECONDS,
        interval=(0.001, 0.02),
    )
    now = find(process.pid) or process
    return now.name in BEFORE_THE_SERVER or command == _command(process.parent) != []


def is_frozen(process: Process) -> bool:
    """Whether a signal has stopped it, according to `process`."""
    return process.state in _STOPPED


def is_held(process: Process) -> bool:
    """Whether the kernel made it wait, usually for a disk: no signal stops it meanwhile."""
    return process.state == psutil.STATUS_DISK_SLEEP


def catches(process: Process, number: int) -> bool:
    """Whether it handles the signal: a program that still starts would miss it, or die."""
    with suppress(OSError):
        status = (_PROC / str(process.pid) / "status").read_text()
        caught = next(line for line in status.splitlines() if line.startswith("SigCgt:"))
        return bool(int(caught.split()[1], 16) >> (number - 1) & 1)
    return False


def started_at(process: Process) -> float:
    """When it started, in seconds since the epoch, accurate to a hundredth."""
    # Not psutil's `create_time`, which adds a boot time in whole seconds.
    return time.time() - time.clock_gettime(time.CLOCK_BOOTTIME) + process.started / _TICKS


def send(process: Process, number: int) -> None:
    """Send a signal to exactly that process; one that is gone is no error."""
    # Portable builds of Python, such as conda's, have no `os.pidfd_open`.
    with suppress(ProcessLookupError):
        if alive(process):
            os.kill(process.pid, number)


def holders(lock: Path, among: Iterable[Process]) -> list[Process]:
    """The processes that hold the lock, without children of one another.

    A process that waits for the lock has the file open too, and does not hold it. Since it was
    listed, a starting script may have begun to wait, and one that waited may have become the
    server. So a process's name is read again, after its open files.
    """
    everyone = list(among)
    pids = {process.pid for process in everyone}
    return [main for main in everyone if main.parent not in pids and _holds(main.pid, lock)]


def _holds(pid: int, lock: Path) -> bool:
    now = find(pid) if str(lock) in _open_files(pid) else None
    return now is not None and now.name != WAITING_FOR_LOCK


def open_sockets(processes: Iterable[Process]) -> frozenset[int]:
    """The inodes of all sockets that they have open."""
    names = (name for one in processes for name in _open_files(one.pid))
    return frozenset(int(name[8:-1]) for name in names if name.startswith("socket:["))


def _all(uid: int) -> list[Process]:
    own = []
    for pid in psutil.pids():
        with suppress(OSError):
            if os.stat(f"/proc/{pid}").st_uid == uid:  # noqa: PTH116 - hundreds of times
                own.append(pid)
    return _living(own)


def _living(pids: Sequence[int]) -> list[Process]:
    """The processes of those ids that have not ended.

    psutil adds the time of the boot to a process's start, and that time moves when the clock is
    set. An identity must not, so it is subtracted again; if it moved meanwhile, all is read again.
    """
    while True:
        boot, found = psutil.boot_time(), []
        for pid in pids:
            with suppress(psutil.Error, OSError):
                one = psutil.Process(pid)
                with one.oneshot():
                    if (state := one.status()) not in _DEAD:
                        started = round((one.create_time() - boot) * _TICKS)
                        found.append(Process(pid, one.ppid(), started, one.name(), state=state))
        if psutil.boot_time() == boot:
            return found


def _marked(process: Process, stack_id: str, machines: Path) -> Process:
    environment = _environment(process.pid)
    stack, _, machine = environment.get(MACHINE_MARK, "").partition("/")
    if stack == stack_id and machine:
        return replace(process, machine=machine, service=environment.get(SERVICE_MARK, ""))
    if process.name == POSTGRES:
        return replace(process, machine=_machine_of_postgres(process.pid, machines))
    return process


def _command(pid: int) -> list[str]:
    with suppress(psutil.Error, OSError):
        return psutil.Process(pid).cmdline()
    return []


def _environment(pid: int) -> dict[str, str]:
    """A process's environment; empty if it may not be read, or the process is gone.

    While a process starts another program, as HAProxy does when it reloads, its environment and
    its arguments are empty for a moment: then it is read again.
    """

    def read() -> dict[str, str]:
        with suppress(psutil.Error, OSError):
            return psutil.Process(pid).environ()
        return {}

    return read() or latest(
        read,
        lambda found: bool(found or _command(pid) or find(pid) is None),
        deadline=REPLACING_SECONDS,
        interval=(0.001, 0.02),
    )


def _machine_of_postgres(pid: int, machines: Path) -> str:
    """The machine in whose folder a PostgreSQL process works; empty if in none."""
    with suppress(OSError):
        above, _, inside = os.readlink(f"/proc/{pid}/cwd").partition(f"{machines}/")  # noqa: PTH115
        if inside and not above:
            program = os.readlink(f"/proc/{pid}/exe").removesuffix(" (deleted)")  # noqa: PTH115
            return inside.partition("/")[0] if program.endswith(f"/{POSTGRES}") else ""
    return ""


def _open_files(pid: int) -> list[str]:
    names = []
    with suppress(OSError):
        for entry in os.scandir(f"/proc/{pid}/fd"):
            with suppress(OSError):
                names.append(os.readlink(entry.path))  # noqa: PTH115
    return names
