"""port ADDRESS PORT SECONDS: succeed as soon as the port accepts a connection, within that time."""

from __future__ import annotations

import socket
import sys

from pgstead.agent.common.wait import wait_until


def accepts(address: str, port: int) -> bool:
    try:
        socket.create_connection((address, port), 3).close()
    except OSError:
        return False
    return True


if __name__ == "__main__":
    sys.exit(not wait_until(lambda: accepts(sys.argv[1], int(sys.argv[2])), float(sys.argv[3])))
