"""An HTTP proxy that leads from hosts without a way out to where packages come from.

It listens in the hosts' network and connects from the test's own. As a company's proxy may do,
it refuses all other places.
"""

from __future__ import annotations

import select
import socket
import socketserver
import threading
from collections.abc import Callable, Collection, Iterator
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass, field
from urllib.parse import urlsplit

PORT = 3128
SECONDS = 120.0
"""For a connection, and for a side that says nothing."""


@dataclass(frozen=True)
class Proxy:
    """A proxy that runs: its URL, and the hosts that it was asked for, in order."""

    url: str
    led_to: list[str] = field(default_factory=list)
    refused: list[str] = field(default_factory=list)


class _Server(socketserver.ThreadingTCPServer):
    allow_reuse_address = True
    daemon_threads = True
    block_on_close = False
    request_queue_size = 64
    proxy: Proxy
    places: Collection[str]

    def handle_error(self, request: object, client_address: object) -> None:
        """A side that goes away is nobody's mistake."""


class _Connection(socketserver.StreamRequestHandler):
    """One request. For the next one, the client has to connect again."""

    server: _Server
    timeout = SECONDS

    def handle(self) -> None:
        method, target, _ = self.rfile.readline().decode("latin-1").split()
        headers = list(iter(self.rfile.readline, b"\r\n"))
        to_port = method == "CONNECT"
        url = urlsplit(f"//{target}" if to_port else target)
        host = url.hostname or ""
        if host not in self.server.places:
            self.server.proxy.refused.append(host)
            self.wfile.write(b"HTTP/1.1 403 Forbidden\r\nConnection: close\r\n\r\n")
            return
        self.server.proxy.led_to.append(host)
        with socket.create_connection((host, url.port or 80), timeout=SECONDS) as there:
            if to_port:
                self.wfile.write(b"HTTP/1.1 200 Connection established\r\n\r\n")
            else:
                path = url._replace(scheme="", netloc="").geturl() or "/"
                kept = [one for one in headers if not one.lower().startswith(_OF_CONNECTION)]
                start = f"{method} {path} HTTP/1.1\r\n".encode("latin-1")
                there.sendall(b"".join((start, *kept, b"Connection: close\r\n\r\n")))
            _relay(self.connection, there)


_OF_CONNECTION = (b"connection:", b"proxy-")


def _relay(here: socket.socket, there: socket.socket) -> None:
    """Pass on what either side says, until one of them ends or falls silent."""
    other = {here: there, there: here}
    while ready := select.select([here, there], [], [], SECONDS)[0]:
        for one in ready:
            if not (data := one.recv(1 << 16)):
                return
            other[one].sendall(data)


@contextmanager
def proxy(
    address: str, places: Collection[str], network: Callable[[], AbstractContextManager[None]]
) -> Iterator[Proxy]:
    """A proxy at that address of that network, which leads to those hosts only."""
    with network():  # where a socket is made is where it stays
        server = _Server((address, PORT), _Connection)
    server.proxy, server.places = Proxy(f"http://{address}:{PORT}"), places
    thread = threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True)
    with server:
        thread.start()
        try:
            yield server.proxy
        finally:
            server.shutdown()
            thread.join()
