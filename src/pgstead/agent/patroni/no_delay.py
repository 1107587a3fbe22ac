"""The `sitecustomize` of Patroni's process: its TCP connections send at once.

Patroni 4 drops that default of urllib3 for etcd (`set_socket_options` in patroni.dcs.etcd3). The
body of each request then waits 40 ms for the header's acknowledgement, four times in a promotion.
"""

import os
import socket
from contextlib import suppress
from typing import Any

_connect = socket.socket.connect


def _connect_without_delay(connection: socket.socket, address: Any) -> None:
    with suppress(OSError):  # it is not TCP
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    _connect(connection, address)


if __name__ == "sitecustomize":
    os.environ.pop("PYTHONPATH", None)  # PostgreSQL and the hooks would inherit it
    socket.socket.connect = _connect_without_delay  # type: ignore[method-assign, assignment]
