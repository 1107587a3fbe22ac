"""Connections that say a few bytes at most, and then nothing."""

import socket
import ssl
import struct
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

SSL_REQUEST = struct.pack(">II", 8, 80877103)


@contextmanager
def stalled_clients(place: tuple[str, int], count: int, sent: bytes = b"") -> Iterator[None]:
    with ExitStack() as opened:
        for _ in range(count):
            opened.enter_context(socket.create_connection(place, 60)).sendall(sent)
        yield


@contextmanager
def stalled_logins(place: tuple[str, int], count: int) -> Iterator[None]:
    """PostgreSQL asks each for the superuser's password, or has no connection left."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    parameters = b"user\0postgres\0\0"
    with ExitStack() as opened:
        for _ in range(count):
            plain = opened.enter_context(socket.create_connection(place, 60))
            plain.sendall(SSL_REQUEST)
            assert plain.recv(1) == b"S"
            client = opened.enter_context(context.wrap_socket(plain))
            client.sendall(struct.pack(">IHH", 8 + len(parameters), 3, 0) + parameters)
            client.recv(1)
        yield
