"""Holds Patroni between its decision to stop the server and the stop (`before_stop.py`).

Patroni keeps the leader key meanwhile. It cannot be turned back, and it goes on as soon as this
process ends, however that happens.
"""

from __future__ import annotations

import os
import socket
from contextlib import suppress

from pgstead.agent.common.files import remove_file

HOOK_SOCKET = "handover"
"""In the folder of PostgreSQL's sockets. A longer name than theirs might not fit."""


class StopHook:
    """Only the first stop is held: a second one is a demotion that must not wait."""

    def __init__(self, folder: str) -> None:
        self._place = f"{folder}/{HOOK_SOCKET}"
        self._patroni: socket.socket | None = None
        self._listener = socket.socket(socket.AF_UNIX)
        remove_file(self._place)
        self._listener.bind(self._place)
        os.chmod(self._place, 0o600)
        self._listener.listen()

    def is_entered(self, seconds: float) -> bool:
        """Whether Patroni arrives within that time."""
        self._listener.settimeout(seconds)
        with suppress(socket.timeout):
            self._patroni, _ = self._listener.accept()
            self._patroni.setblocking(False)
            self._stop_listening()
        return self._patroni is not None

    def holds(self) -> bool:
        """Whether Patroni still waits. It does so only while this is asked every few seconds."""
        try:
            return self._patroni is not None and self._patroni.send(b".") > 0
        except BlockingIOError:
            return True
        except OSError:
            return False

    def close(self) -> None:
        """Let Patroni go on."""
        self._stop_listening()
        if self._patroni is not None:
            self._patroni.close()

    def _stop_listening(self) -> None:
        remove_file(self._place)
        self._listener.close()
