"""List a machine's processes, or send them a signal.

    processes list [PREFIX]              all, or those of the units whose names begin with PREFIX
    processes signal NUMBER IDENTITY...  only to processes that still have that identity

An identity is PID:START, where START is in clock ticks since the boot (proc(5)).
"""

from __future__ import annotations

import json
import os
import signal
import sys

from pgstead.agent.common.files import read_text


def fields(pid: int) -> tuple[int, str, str] | None:
    """The parent, name and identity of a process; None if it has ended."""
    name, _, rest = (read_text(f"/proc/{pid}/stat") or "").partition("(")[2].rpartition(")")
    if not rest:
        return None
    state, parent, *others = rest.split()
    return None if state in "ZX" else (int(parent), name, f"{pid}:{others[17]}")


def in_unit(pid: int, prefix: str) -> bool:
    """A process stays in its unit's cgroup, whatever becomes of its parents."""
    return f"/{prefix}" in (read_text(f"/proc/{pid}/cgroup") or "")


def show(prefix: str | None = None) -> None:
    """Print the id of the boot and the processes, the oldest first, as JSON."""
    found = []
    for pid in (int(name) for name in os.listdir("/proc") if name.isdigit()):
        seen = fields(pid) if prefix is None or in_unit(pid, prefix) else None
        if seen:
            found.append((pid, *seen))
    found.sort(key=lambda one: int(one[3].split(":")[1]))
    with open("/proc/sys/kernel/random/boot_id") as file:
        boot = file.read().strip()
    print(json.dumps({"boot": boot, "processes": found}))


def send(number: str, *identities: str) -> None:
    for identity in identities:
        pid = int(identity.split(":")[0])
        try:
            handle = os.pidfd_open(pid)
        except ProcessLookupError:
            continue
        seen = fields(pid)
        if seen and seen[2] == identity:
            signal.pidfd_send_signal(handle, int(number))
        os.close(handle)


if __name__ == "__main__":
    if sys.argv[1] == "signal":
        send(*sys.argv[2:])
    else:
        show(*sys.argv[2:])
