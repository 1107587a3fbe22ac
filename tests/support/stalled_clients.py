"""Connections that say a few bytes at most, and then nothing."""

import socket
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager


@contextmanager
def stalled_clients(place: tuple[str, int], count: int, sent: bytes = b"") -> Iterator[None]:
    with ExitStack() as opened:
        for _ in range(count):
            opened.enter_context(socket.create_connection(place, 60)).sendall(sent)
        yield
