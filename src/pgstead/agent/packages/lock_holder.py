"""lock_holder: print the process that holds one of apt's locks, if any; no arguments."""

import fcntl
import struct
from contextlib import suppress

LOCKS = (
    "/var/lib/dpkg/lock-frontend",
    "/var/lib/dpkg/lock",
    "/var/lib/apt/lists/lock",
    "/var/cache/apt/archives/lock",
)

_FLOCK = struct.Struct("hhqqi4x")
"""struct flock of fcntl(2): type, whence, start, length, process."""


def holder(path: str) -> str:
    with suppress(OSError), open(path, "rb") as file:
        answer = fcntl.fcntl(file, fcntl.F_GETLK, _FLOCK.pack(fcntl.F_WRLCK, 0, 0, 0, 0))
        kind, *_, process = _FLOCK.unpack(answer)
        if kind != fcntl.F_UNLCK:
            with open(f"/proc/{process}/comm", encoding="utf-8", errors="replace") as name:
                return f"{name.read().strip()} (process {process}) holds {path}"
    return ""


if __name__ == "__main__":
    print(next(filter(None, map(holder, LOCKS)), ""))
