"""An operator who is far from a lab's hosts.

It has a network of its own, and a thread carries each packet between two TUN devices after a
delay. Not every kernel has `tc`'s netem, which would do the same.
"""

from __future__ import annotations

import fcntl
import os
import select
import struct
import threading
import time
from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from tempfile import mkdtemp
from unittest.mock import patch

from pgstead.run import run
from support.hosts.lab import Lab
from support.namespaces import holding, in_network_of
from support.stack import Stack

NEAR, FAR = "10.97.0.1", "10.97.0.2"
"""The two ends. A stack has to allow clients from the far one."""

_TUNSETIFF, _TUN_WITHOUT_HEADER = 0x400454CA, 0x1001  # linux/if_tun.h


@contextmanager
def far_away(lab: Lab, stack: Stack, round_trip: float) -> Iterator[None]:
    """This thread and the stack's commands are so many seconds away, with new ssh connections."""
    with (
        holding(["unshare", "--net", "sh", "-c", "echo there; exec sleep infinity"]) as far,
        _device(lab.first, NEAR, FAR) as near_end,
        _device(far, FAR, "default") as far_end,
        _carried({near_end: far_end, far_end: near_end}, round_trip / 2),
        in_network_of(far),
        patch.dict(stack.environment, XDG_RUNTIME_DIR=mkdtemp(prefix="", dir=lab.folder)),
    ):
        yield


@contextmanager
def _device(process: int, address: str, route: str) -> Iterator[int]:
    """A TUN device in the network of that process. It goes when its file is closed."""
    with in_network_of(process):
        device = os.open("/dev/net/tun", os.O_RDWR)
        fcntl.ioctl(device, _TUNSETIFF, struct.pack("16sH22x", b"distance", _TUN_WITHOUT_HEADER))
        run(["ip", "address", "add", address, "dev", "distance"])
        run(["ip", "link", "set", "distance", "up"])
        run(["ip", "route", "add", route, "dev", "distance"])
    try:
        yield device
    finally:
        os.close(device)


@contextmanager
def _carried(other_end: dict[int, int], delay: float) -> Iterator[None]:
    ending = threading.Event()

    def carry() -> None:
        under_way: deque[tuple[float, int, bytes]] = deque()
        while not ending.is_set():
            seconds = max(under_way[0][0] - time.monotonic(), 0) if under_way else 0.1
            for end in select.select(other_end, [], [], seconds)[0]:
                under_way.append((time.monotonic() + delay, other_end[end], os.read(end, 65536)))
            while under_way and under_way[0][0] <= time.monotonic():
                with suppress(OSError):  # a lost packet
                    os.write(*under_way.popleft()[1:])

    thread = threading.Thread(target=carry, daemon=True)
    thread.start()
    try:
        yield
    finally:
        ending.set()
        thread.join()
