"""The agent's task that ends PostgreSQL's sessions whose clients acknowledge nothing.

The kernel sends no keepalives while data is unacknowledged. It sends the data again for 15 minutes,
and the session keeps its locks for as long. `tcp_user_timeout` would shorten that, but also ends
the session of a living client that does not read (tcp(7)). Such a client still answers the kernel's
probes, and /proc/net/tcp tells the two apart.
"""

from __future__ import annotations

import os
import signal
import sys
import time
from collections.abc import Iterator, Mapping
from contextlib import suppress
from ipaddress import ip_address
from pathlib import Path
from typing import Any, NamedTuple

from pgstead.agent.daemon.member import endpoint_of
from pgstead.agent.daemon.tasks import Agent, task

LEAST_TRIES = 3
"""A lost packet or two say nothing. The kernel also skips answers to probes that come fast."""

ESTABLISHED, RETRANSMITS, PROBES_WINDOW = "01", "01", "04"
"""A state and two timers, as /proc/net/tcp has them (the kernel's proc_net_tcp.rst)."""


class SilentClient(NamedTuple):
    """A connection on which the kernel's last `tries` got no answer."""

    inode: str
    peer: str
    tries: int


def silent_clients(table: str, address: str, port: int) -> Iterator[SilentClient]:
    """The connections to that port that wait for an acknowledgement."""
    for line in table.splitlines()[1:]:
        _, local, remote, state, _, timer, retransmits, _, probes, inode, *_ = line.split()
        counts = {RETRANSMITS: int(retransmits, 16), PROBES_WINDOW: int(probes)}
        tries = counts.get(timer.partition(":")[0], 0)
        if tries and state == ESTABLISHED and _socket_place(local) == (address, port):
            yield SilentClient(inode, endpoint_of(*_socket_place(remote)), tries)


def _socket_place(text: str) -> tuple[str, int]:
    address, _, port = text.partition(":")
    words = (int(address[at : at + 8], 16) for at in range(0, len(address), 8))
    return str(ip_address(b"".join(one.to_bytes(4, sys.byteorder) for one in words))), int(port, 16)


class SilenceWatch:
    """Remembers since when each connection is silent."""

    def __init__(self, seconds: float) -> None:
        self.seconds = seconds
        self.known: dict[str, tuple[float, int]] = {}

    def lost(self, found: list[SilentClient], now: float) -> list[SilentClient]:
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


def _backends_with(inodes: set[str]) -> Iterator[tuple[int, str]]:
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


def _retry_counts() -> list[str]:
    """The kernel's counters, of which one rises whenever it tries a silent peer again."""
    names, counts = map(str.split, Path("/proc/net/netstat").read_text().splitlines()[:2])
    return [count for name, count in zip(names, counts) if name in ("TCPTimeouts", "TCPWinProbe")]


@task("lost-clients")
def run_lost_clients(agent: Agent, settings: Mapping[str, Any]) -> None:
    """A client may be silent for `seconds`."""
    member, watch = agent.member, SilenceWatch(settings["seconds"])
    counts: list[str] = []
    while True:
        found: list[SilentClient] = []
        before, counts = counts, _retry_counts()
        # Listing connections walks the kernel's whole hash table, which takes milliseconds.
        for address in member.addresses if watch.known or counts != before else ():
            table = Path("/proc/net/tcp6" if ":" in address else "/proc/net/tcp").read_text()
            found += silent_clients(table, address, member.port)
        if peers := {one.inode: one.peer for one in watch.lost(found, time.monotonic())}:
            for pid, inode in _backends_with(set(peers)):
                with suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGTERM)  # as pg_terminate_backend() does
                    agent.log(f"ended session {pid}: {peers[inode]} does not answer")
        agent.pause(2)
