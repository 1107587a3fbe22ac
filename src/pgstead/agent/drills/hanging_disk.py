"""Make the disk hang for one machine's PostgreSQL, Patroni and agent, for a drill; or end that.

    hanging_disk check                         fails with the reason if it is not possible here
    hanging_disk hold MARKER DATA IDENTITY...  those of the processes that run as the owner of DATA
    hanging_disk release MARKER

No disk is touched. A tracer (ptrace(2)) stays behind, and stops each thread of these processes and
of their children when it writes a block or waits for the disk. Everything else goes on, so queries
are answered while commits hang. The kernel lets all threads continue when the tracer ends, however
it ends: when the file MARKER is removed, and after an hour at the latest.
"""

from __future__ import annotations

import ctypes
import errno
import fcntl
import os
import signal
import struct
import sys
import time
from contextlib import suppress

from pgstead.agent.common.files import read_text, remove_file
from pgstead.agent.guests.processes import fields

LONGEST_SECONDS = 3600.0

DISK_CALLS = {"x86_64": (18, 74, 75, 296), "aarch64": (68, 82, 83, 70)}
"""The numbers of the system calls pwrite64, fsync, fdatasync and pwritev."""

# From <linux/ptrace.h> and <linux/wait.h>.
RUN_TO_SYSCALL, SEIZE, INTERRUPT, LISTEN, GET_SYSCALL_INFO = 24, 0x4206, 0x4207, 0x4208, 0x420E
OPTIONS = 0x1F
"""Mark the stops at system calls; follow fork, vfork, clone and exec."""
AT_SYSCALL, EVENT_STOP, SYSCALL_ENTRY = signal.SIGTRAP | 0x80, 128, 1
ALL_THREADS = 0x40000000

_libc = ctypes.CDLL(None, use_errno=True)
_libc.ptrace.argtypes = [ctypes.c_long, ctypes.c_long, ctypes.c_void_p, ctypes.c_void_p]


def check() -> None:
    """Yama's scope says who may trace a process that is not its child."""
    processor = os.uname().machine
    if processor not in DISK_CALLS:
        sys.exit(f"a hanging disk cannot be simulated on {processor}")
    scope = int(read_text("/proc/sys/kernel/yama/ptrace_scope") or 0)
    if scope > (2 if os.geteuid() == 0 else 0):
        sys.exit(f"processes cannot be traced: kernel.yama.ptrace_scope is {scope}")


def status_of(thread: int, name: str) -> int | None:
    """The first number of that line in its status; None if the thread has ended."""
    lines = (read_text(f"/proc/{thread}/status") or "").splitlines()
    return next((int(line.split()[1]) for line in lines if line.startswith(f"{name}:")), None)


def threads_of(identities: tuple[str, ...], owner: int) -> set[int]:
    """The threads of those processes, and of the children that they have started since."""
    pids = (int(name) for name in os.listdir("/proc") if name.isdigit())
    processes = {pid: fields(pid) for pid in pids if status_of(pid, "Uid") == owner}
    listed = {pid for pid, seen in processes.items() if seen and seen[2] in identities}
    threads: set[int] = set()
    for pid, seen in processes.items():
        if seen and not listed.isdisjoint((pid, seen[0])):
            with suppress(OSError):
                threads.update(map(int, os.listdir(f"/proc/{pid}/task")))
    return threads


def attach(identities: tuple[str, ...], owner: int) -> None:
    """Raises `OSError`. What a traced thread starts is traced from its beginning."""
    tried: set[int] = set()
    for _ in range(2):  # the second pass finds what was started during the first
        for thread in threads_of(identities, owner) - tried:
            tried.add(thread)
            if _libc.ptrace(SEIZE, thread, None, OPTIONS) == 0:
                continue
            code = ctypes.get_errno()
            if fields(thread) and status_of(thread, "TracerPid") not in (None, os.getpid()):
                raise OSError(code, f"cannot trace process {thread}: {os.strerror(code)}")
    if not tried:
        raise OSError(errno.ESRCH, "none of its processes runs")
    for thread in tried:
        _libc.ptrace(INTERRUPT, thread, None, None)


def resume_unless_at_disk(thread: int, status: int, disk_calls: tuple[int, ...]) -> None:
    number, event = os.WSTOPSIG(status), status >> 16
    if number == AT_SYSCALL:
        info = ctypes.create_string_buffer(32)
        _libc.ptrace(GET_SYSCALL_INFO, thread, len(info), info)
        stage, call = struct.unpack("B23xQ", info.raw)
        if stage != SYSCALL_ENTRY or call not in disk_calls:
            _libc.ptrace(RUN_TO_SYSCALL, thread, None, None)
    elif event == EVENT_STOP and number != signal.SIGTRAP:  # it stays stopped until SIGCONT
        _libc.ptrace(LISTEN, thread, None, None)
    else:
        _libc.ptrace(RUN_TO_SYSCALL, thread, None, 0 if event else number)


def trace(marker: int) -> None:
    """Ends only between two stops, so that no signal to a traced thread is lost."""
    disk_calls, end = DISK_CALLS[os.uname().machine], time.monotonic() + LONGEST_SECONDS
    while os.fstat(marker).st_nlink and time.monotonic() < end:
        thread, status = os.waitpid(-1, os.WNOHANG | ALL_THREADS)
        if not thread:
            signal.sigtimedwait([signal.SIGCHLD], 0.2)
        elif os.WIFSTOPPED(status):
            resume_unless_at_disk(thread, status, disk_calls)


def hold(path: str, data: str, *identities: str) -> None:
    """Returns once the tracer is attached."""
    release(path)
    owner, (from_tracer, to_caller) = os.stat(data).st_uid, os.pipe()
    marker = os.open(path, os.O_RDONLY | os.O_CREAT | os.O_EXCL, 0o600)
    fcntl.flock(marker, fcntl.LOCK_EX)
    if os.fork():
        os.close(to_caller)
        sys.exit(os.read(from_tracer, 1000).decode() or None)
    os.setsid()
    for stream in range(3):
        os.dup2(os.open(os.devnull, os.O_RDWR), stream)
    with suppress(OSError):  # each system call of the servers waits for this process
        os.nice(-20)
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGCHLD])
    try:
        attach(identities, owner)
    except OSError as error:
        os.write(to_caller, str(error.strerror).encode())
        return
    os.close(to_caller)
    with suppress(ChildProcessError):  # all of them have ended
        trace(marker)


def release(path: str) -> None:
    """Returns once the tracer has ended, which holds a lock on the marker."""
    with suppress(FileNotFoundError), open(path, "rb") as marker:
        remove_file(path)
        fcntl.flock(marker, fcntl.LOCK_EX)


if __name__ == "__main__":
    if sys.argv[1] == "hold":
        hold(*sys.argv[2:])
    elif sys.argv[1] == "release":
        release(sys.argv[2])
    else:
        check()
