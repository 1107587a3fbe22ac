"""Tests without servers reach nothing but this computer's loopback, or a network of their own."""

from __future__ import annotations

import errno
import ipaddress
import os
import socket
from typing import Any

import pytest


@pytest.fixture(autouse=True)
def _no_route_to_others(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """A plan asks the addresses in its stack file, which here may belong to somebody's machine."""
    if request.node.get_closest_marker("real"):
        return
    connect, usual = socket.socket.connect, _network()

    def on_loopback(link: socket.socket, address: Any) -> None:
        is_remote = link.family in (socket.AF_INET, socket.AF_INET6) and not _is_own(address[0])
        # Connecting a datagram socket sends nothing: it only finds the own address of a route.
        if is_remote and link.type == socket.SOCK_STREAM and _network() == usual:
            raise OSError(errno.ENETUNREACH, os.strerror(errno.ENETUNREACH))
        connect(link, address)

    monkeypatch.setattr(socket.socket, "connect", on_loopback)


def _network() -> str:
    """The calling thread's namespace."""
    return os.path.realpath("/proc/thread-self/ns/net").rpartition("/")[2]


def _is_own(host: str) -> bool:
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"
