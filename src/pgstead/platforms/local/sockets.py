"""TCP ports on this machine: who listens, and what is free.

The kernel's table is read (proc_pid_net(5)) instead of connecting: a connection without data
leaves an error in the log of every server that speaks TLS. psutil reads the same table, but
also all open files of all processes, and takes twice as long.
"""

from __future__ import annotations

import errno
import socket
import sys
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from ipaddress import IPv4Address
from pathlib import Path

from pgstead.agent.common.files import read_text
from pgstead.errors import PlatformError

_LISTEN = "0A"
_ANY = (f"{0:08X}", f"{0:032X}")
_EVERY_ADDRESS = ("0.0.0.0", "::")  # noqa: S104 - nothing is bound to them


@dataclass(frozen=True, slots=True)
class Listener:
    """A listening socket; `wildcard`: on every address."""

    port: int
    address: str
    wildcard: bool
    inode: int


def listeners() -> list[Listener]:
    """All listening TCP sockets of this machine."""
    return [*_read(Path("/proc/net/tcp")), *_read(Path("/proc/net/tcp6"))]


def on(address: str, port: int) -> frozenset[int]:
    """The inodes of the sockets that listen on that address and port, or on all addresses."""
    return among(listeners(), address, port)


def among(found: Iterable[Listener], address: str, port: int) -> frozenset[int]:
    """Of those listeners, the inodes of the ones that accept connections to address and port."""
    number = _kernel_form(address)
    return frozenset(
        one.inode for one in found if one.port == port and (one.wildcard or one.address == number)
    )


def can_bind(address: str, port: int) -> bool:
    """Whether a server could listen there."""
    with socket.socket(socket.AF_INET, socket.SOCK_STREAM) as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind((address, port))
        except OSError as error:
            if error.errno in (errno.EADDRINUSE, errno.EADDRNOTAVAIL, errno.EACCES):
                return False
            raise PlatformError(f"{address}:{port} cannot be tried: {error.strerror}") from error
    return True


def who_listens(address: str, port: int) -> str:
    """Who listens on that port, in words: `python3 (process 4711)`."""
    import psutil  # noqa: PLC0415 - start-up time: for errors alone

    with suppress(psutil.NoSuchProcess):
        for one in psutil.net_connections("tcp"):
            if not one.laddr or one.status != psutil.CONN_LISTEN or one.laddr.port != port:
                continue
            if one.laddr.ip in (address, *_EVERY_ADDRESS) and one.pid:
                return f"{psutil.Process(one.pid).name()} (process {one.pid})"
    return "another user's process"


def _read(table: Path) -> Iterator[Listener]:
    """A row of the kernel's table has the local address, the state and the inode at 1, 3 and 9."""
    lines = (read_text(table) or "").splitlines()[1:]
    for row in map(str.split, lines):
        if row[3] == _LISTEN:
            address, _, port = row[1].partition(":")
            yield Listener(int(port, 16), address, address in _ANY, int(row[9]))


def _kernel_form(address: str) -> str:
    """An IPv4 address as in the kernel's table: its bytes in host order, in hexadecimal."""
    packed = IPv4Address(address).packed
    return f"{int.from_bytes(packed, sys.byteorder):08X}"
