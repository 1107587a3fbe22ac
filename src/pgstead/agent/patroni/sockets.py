"""Changes to the standard library's sockets, for Patroni's process.

TCP connections send at once. Patroni 4 drops that default of urllib3 for etcd
(`set_socket_options` in patroni.dcs.etcd3). The body of each request then waits 40 ms for the
header's acknowledgement, four times in a promotion.

A client gets a worker of the API only once it has sent something. Patroni has a fixed number of
them, and each would wait for one idle client while the health checks queue behind all the others.
Clients that stall later lose their workers, the oldest first, before none would be left.
"""

from __future__ import annotations

import select
import socket
import socketserver
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Any

IDLE_SECONDS = 30

MOST_IDLE = 256
"""Beyond these, the oldest is closed. Patroni's select(2) takes no descriptor above 1023."""

MOST_SERVED = 24
"""Fewer than `thread_pool_size` in api.yml."""

_connect, _activate = socket.socket.connect, socketserver.TCPServer.server_activate


def _connect_without_delay(connection: socket.socket, address: Any) -> None:
    with suppress(OSError):  # it is not TCP
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    _connect(connection, address)


class _IdleClients:
    """Takes the place of a server's `process_request`, and calls it when a client has spoken."""

    def __init__(self, serve: Callable[[socket.socket, Any], None]) -> None:
        self._serve, self._poll, self._lock = serve, select.epoll(), threading.Lock()
        self._waiting: dict[int, tuple[socket.socket, Any, float]] = {}
        """By descriptor, oldest first: the connection, its peer, and when it is closed."""
        self._served: list[socket.socket] = []
        threading.Thread(target=self._watch, name="idle clients", daemon=True).start()

    def __call__(self, connection: socket.socket, peer: Any) -> None:
        with self._lock:
            self._poll.register(connection, select.EPOLLIN)
            self._waiting[connection.fileno()] = connection, peer, time.monotonic() + IDLE_SECONDS
            self._dispatch()

    def _watch(self) -> None:
        while True:
            self._poll.poll(IDLE_SECONDS)
            with self._lock:
                self._dispatch()

    def _dispatch(self) -> None:
        for descriptor, _ in self._poll.poll(0):
            connection, peer = self._take(descriptor)
            self._make_room_for(connection)
            with suppress(RuntimeError):  # the workers have ended, since Patroni stops
                self._serve(connection, peer)
        for descriptor, (_, _, deadline) in list(self._waiting.items()):
            if len(self._waiting) <= MOST_IDLE and time.monotonic() < deadline:
                break
            self._take(descriptor)[0].close()

    def _make_room_for(self, connection: socket.socket) -> None:
        """Only the reading ends, so a long request such as a switchover still gets its answer."""
        self._served = [served for served in (*self._served, connection) if served.fileno() >= 0]
        if len(self._served) > MOST_SERVED:
            with suppress(OSError):  # the method of a TLS socket would also end its encryption
                socket.socket.shutdown(self._served.pop(0), socket.SHUT_RD)

    def _take(self, descriptor: int) -> tuple[socket.socket, Any]:
        self._poll.unregister(descriptor)
        return self._waiting.pop(descriptor)[:2]


def _activate_with_idle_clients(server: Any) -> None:
    _activate(server)
    if not isinstance(server.process_request, _IdleClients):  # a reload listens again
        server.process_request = _IdleClients(server.process_request)


def change_sockets() -> None:
    socket.socket.connect = _connect_without_delay  # type: ignore[method-assign, assignment]
    socketserver.TCPServer.server_activate = _activate_with_idle_clients  # type: ignore[method-assign, assignment]
