"""before_stop.py SOCKET: what Patroni runs before it stops its server.

It waits while a handover holds the other end (`stop_hook.StopHook`), unless that falls silent.
"""

from __future__ import annotations

import socket
import sys
from contextlib import suppress

_SILENT_SECONDS = 10.0

if __name__ == "__main__":
    with suppress(OSError), socket.socket(socket.AF_UNIX) as handover:
        handover.settimeout(_SILENT_SECONDS)
        handover.connect(sys.argv[1])
        while handover.recv(1024):
            pass
