"""What a round trip of 20 ms between three hosts costs.

The hosts route their packets for each other through the lab's gateway, where a thread holds each
one in a TUN device. Not every kernel has `tc`'s netem, which would do the same. The clients run on
the gateway, so they have no delay to any host.
"""

from __future__ import annotations

import fcntl
import os
import select
import socket
import statistics
import struct
import threading
import time
from collections import deque
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, nullcontext, suppress
from itertools import chain, combinations, permutations

from common import Effort, timed
from failover import write_outage
from figures import OURS, PEER, Sample
from pgbench import ONE_INSERT, WRITES, Server, filled
from psycopg.conninfo import make_conninfo

from support.hosts.lab import GATEWAY, Host, Lab
from support.namespaces import in_network_of
from support.pooled_cluster import PooledCluster

ROUND_TRIP = 0.02
SECONDS = 8
"""Of each run of pgbench."""

_DEVICE, _ROUTING_TABLE = "distance", "20"
_TUNSETIFF, _TUN_WITHOUT_HEADER = 0x400454CA, 0x1001  # linux/if_tun.h


def measure(cluster: PooledCluster, effort: Effort) -> Iterator[Sample]:
    balanced = cluster.strings["balanced"]
    with filled(Server(balanced), effort):
        for _ in range(effort.rounds):
            for side in (PEER, OURS):
                with apart(cluster.lab, ROUND_TRIP) if side == OURS else nullcontext():
                    near, far, _ = (
                        Server(make_conninfo(balanced, host=cluster.host(member).address))
                        for member in cluster.healthy()
                    )
                    yield "round-trip", side, checked_round_trip(cluster.lab, delayed=side == OURS)
                    yield "distant-commit", side, 1000 / near.rate(ONE_INSERT, SECONDS)
                    yield "distant-client", side, 1000 / far.rate(ONE_INSERT, SECONDS)
                    yield "distant-writes", side, near.rate(WRITES, SECONDS)
    for _ in range(effort.rounds):
        yield "distant-failover", PEER, write_outage(cluster, "leader-dead")
        with apart(cluster.lab, ROUND_TRIP):
            checked_round_trip(cluster.lab, delayed=True)
            yield "distant-failover", OURS, write_outage(cluster, "leader-dead")


def checked_round_trip(lab: Lab, *, delayed: bool) -> float:
    """The median milliseconds between two hosts. Each pair must have the delay, or none.

    A pair's shortest round trip decides, since a busy machine lengthens the others.
    """
    pairs = [round_trips(*pair) for pair in combinations(lab.hosts.values(), 2)]
    wanted, shortest = ROUND_TRIP if delayed else 0, [min(pair) for pair in pairs]
    if not all(wanted <= seconds < wanted + ROUND_TRIP / 4 for seconds in shortest):
        raise RuntimeError(f"the hosts' round trips are {shortest} s instead of {wanted} s")
    return 1000 * statistics.median(chain(*pairs))


def round_trips(first: Host, second: Host) -> list[float]:
    """The seconds that some datagrams take there and back."""
    with ExitStack() as stack:
        ends = []
        for host in (first, second):
            with in_network_of(host.first):
                ends.append(stack.enter_context(socket.socket(type=socket.SOCK_DGRAM)))
            ends[-1].bind((host.address, 0))
            ends[-1].settimeout(5)
        took = []
        for _ in range(21):
            began = time.perf_counter()
            for sender, receiver in permutations(ends):
                sender.sendto(b".", receiver.getsockname())
                receiver.recv(1)
            took.append(time.perf_counter() - began)
    return took


@contextmanager
def apart(lab: Lab, seconds: float) -> Iterator[None]:
    """The hosts have that round trip between each other. Their open connections survive."""
    with ExitStack() as undo:
        with in_network_of(lab.first):
            device = os.open("/dev/net/tun", os.O_RDWR)
            undo.callback(os.close, device)  # which removes it, and its route
            request = struct.pack("16sH22x", _DEVICE.encode(), _TUN_WITHOUT_HEADER)
            fcntl.ioctl(device, _TUNSETIFF, request)
            timed("ip", "link", "set", _DEVICE, "up", "txqueuelen", "10000")
            timed("ip", "route", "add", "default", "dev", _DEVICE, "table", _ROUTING_TABLE)
            # A packet comes back from the device with the sender's address.
            for name in ("all", _DEVICE):
                timed("sh", "-c", f"echo 0 >/proc/sys/net/ipv4/conf/{name}/rp_filter")
        undo.enter_context(_delayed(device, seconds / 2))
        for sender, receiver in permutations(lab.hosts.values(), 2):
            rule = ("iif", "bridge", "from", sender.address, "to", receiver.address)
            undo.enter_context(_added(lab.first, "rule", *rule, "table", _ROUTING_TABLE))
            undo.enter_context(_added(sender.first, "route", receiver.address, "via", GATEWAY))
        yield


@contextmanager
def _added(process: int, kind: str, *words: str) -> Iterator[None]:
    """A rule or a route in the network of that process."""
    ip = ("nsenter", f"--target={process}", "--net", "ip", kind)
    timed(*ip, "add", *words)
    try:
        yield
    finally:
        timed(*ip, "delete", *words)


@contextmanager
def _delayed(device: int, delay: float) -> Iterator[None]:
    """Each packet that is routed into the device comes out of it again after so many seconds."""
    ending = threading.Event()

    def carry() -> None:
        os.nice(-20)  # on Linux, only this thread; a wait for a core would add to the delay
        under_way: deque[tuple[float, bytes]] = deque()
        while under_way or not ending.is_set():
            seconds = max(under_way[0][0] - time.monotonic(), 0) if under_way else 0.1
            if select.select([device], [], [], seconds)[0]:
                under_way.append((time.monotonic() + delay, os.read(device, 65536)))
            while under_way and under_way[0][0] <= time.monotonic():
                with suppress(OSError):  # a lost packet
                    os.write(device, under_way.popleft()[1])

    thread = threading.Thread(target=carry, daemon=True)
    thread.start()
    try:
        yield
    finally:
        ending.set()
        thread.join()
