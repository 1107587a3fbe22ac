"""Tests without servers reach nothing but this computer's loopback."""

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
    connect = socket.socket.connect

    def on_loopback(link: socket.socket, address: Any) -> None:
        is_remote = link.family in (socket.AF_INET, socket.AF_INET6) and not _is_own(address[0])
        # Connecting a datagram socket sends nothing: it only finds the own address of a route.
        if is_remote and link.type == socket.SOCK_STREAM:
            raise OSError(errno.ENETUNREACH, os.strerror(errno.ENETUNREACH))
        connect(link, address)

    monkeypatch.setattr(socket.socket, "connect", on_loopback)


def _is_own(host: str) -> bool:
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"
