"""Lets a running program do the work of one of Patroni's hooks (`relay.py`).

Patroni keeps the leader key while it waits for a hook. It goes on as soon as this process ends,
however that happens.
"""

from __future__ import annotations

import os
import socket
import threading
from contextlib import suppress

from pgstead.agent.common.files import remove_file

STOP_HOOK, PROMOTE_HOOK = "handover", "promotion"
"""Sockets beside those of PostgreSQL. Longer names than theirs might not fit."""


class Hook:
    """Only Patroni's first call is taken: a second stop is a demotion that must not wait."""

    def __init__(self, folder: str, name: str) -> None:
        self._place = f"{folder}/{name}"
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
            self._stop_listening()
        return self._patroni is not None

    def holds(self) -> bool:
        """Whether Patroni still waits. It does so only while this is asked every few seconds."""
        return self._send(b"\0")

    def take_messages(self) -> None:
        """Send this process's standard error to Patroni's log, and end when Patroni cancels."""
        assert self._patroni is not None  # noqa: S101 - it `is_entered`
        patroni = self._patroni
        os.dup2(patroni.fileno(), 2)

        def end_with_hook() -> None:
            with suppress(OSError):
                patroni.recv(1)
            os._exit(1)

        threading.Thread(target=end_with_hook, daemon=True).start()

    def answer(self, *, succeeded: bool) -> None:
        self._send(b"\1" if succeeded else b"\2")

    def close(self) -> None:
        """Let Patroni go on."""
        self._stop_listening()
        if self._patroni is not None:
            self._patroni.close()

    def _send(self, byte: bytes) -> bool:
        try:
            return self._patroni is not None and self._patroni.send(byte, socket.MSG_DONTWAIT) > 0
        except BlockingIOError:
            return True
        except OSError:
            return False

    def _stop_listening(self) -> None:
        if self._listener.fileno() >= 0:
            remove_file(self._place)
            self._listener.close()
