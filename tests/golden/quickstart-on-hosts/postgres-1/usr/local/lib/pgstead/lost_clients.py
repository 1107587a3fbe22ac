"""lost_clients ADDRESS PORT SECONDS: end PostgreSQL's sessions whose clients acknowledge nothing.

The kernel sends no keepalives while data is unacknowledged. It sends the data again for 15 minutes,
and the session keeps its locks for as long. `tcp_user_timeout` would shorten that, but also ends
the session of a living client that does not read (tcp(7)). Such a client still answers the kernel's
probes, and /proc/net/tcp tells the two apart.
"""

from __future__ import annotations

import os
import signal
import socket
import sys
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

PAUSE = 2.0

LEAST_TRIES = 3
"""A lost packet or two say nothing. The kernel also skips answers to probes that come fast."""

ESTABLISHED, RETRANSMITS, PROBES_WINDOW = "01", "01", "04"
"""A state and two timers, as /proc/net/tcp has them (the kernel's proc_net_tcp.rst)."""


class Silent(NamedTuple):
    """A connection on which the kernel's last `tries` got no answer."""

    inode: str
    peer: str
    tries: int


def silent(table: str, address: str, port: int) -> Iterator[Silent]:
    """The connections to that port that wait for an acknowledgement."""
    for line in table.splitlines()[1:]:
        _, local, remote, state, _, timer, retransmits, _, probes, inode, *_ = line.split()
        counts = {RETRANSMITS: int(retransmits, 16), PROBES_WINDOW: int(probes)}
        tries = counts.get(timer.partition(":")[0], 0)
        if tries and state == ESTABLISHED and _place(local) == (address, port):
            yield Silent(inode, "{}:{}".format(*_place(remote)), tries)


def _place(text: str) -> tuple[str, int]:
    address, _, port = text.partition(":")
    return socket.inet_ntoa(int(address, 16).to_bytes(4, sys.byteorder)), int(port, 16)


class Watch:
    """Remembers since when each connection is silent."""

    def __init__(self, seconds: float) -> None:
        self.seconds = seconds
        self.known: dict[str, tuple[float, int]] = {}

    def lost(self, found: list[Silent], now: float) -> list[Silent]:
        """Those that have been silent for long enough. An answer resets the kernel's count."""
        before, self.known = self.known, {}
        for one in found:
            since, tries = before.get(one.inode, (now, 0))
            self.known[one.inode] = (since if one.tries >= tries else now, one.tries)
        return [
            one
            for one in found
            if one.tries >= LEAST_TRIES and now - self.known[one.inode][0] >= self.seconds
        ]


def backends(inodes: set[str]) -> Iterator[tuple[int, str]]:
    """The processes that have those sockets, by the title of a session: never the postmaster."""
    wanted = {f"socket:[{inode}]": inode for inode in inodes}
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):  # it has ended, or is another user's
            if not (process / "cmdline").read_bytes().startswith(b"postgres: "):
                continue
            for file in (process / "fd").iterdir():
                with suppress(FileNotFoundError):
                    if inode := wanted.get(str(file.readlink())):
                        yield int(process.name), inode


def main() -> None:
    address, port, seconds = sys.argv[1], int(sys.argv[2]), float(sys.argv[3])
    signal.signal(signal.SIGHUP, lambda *_: sys.exit())  # to be started again, as it is now
    watch = Watch(seconds)
    while True:
        found = list(silent(Path("/proc/net/tcp").read_text(), address, port))
        if peers := {one.inode: one.peer for one in watch.lost(found, time.monotonic())}:
            for pid, inode in backends(set(peers)):
                with suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGTERM)  # as pg_terminate_backend() does
                    sys.stderr.write(f"ended session {pid}: {peers[inode]} does not answer\n")
        time.sleep(PAUSE)


if __name__ == "__main__":
    main()
