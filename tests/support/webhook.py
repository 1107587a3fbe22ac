"""A webhook, and a watchdog service for heartbeats, that keep what they get."""

from __future__ import annotations

import json
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any


class Hook(ThreadingHTTPServer):
    """`status` is what it answers. `posted` are the messages, and `called` the paths of GETs.

    `logins` are the headers `Authorization`. With a `location`, it redirects.
    """

    def __init__(self, address: str) -> None:
        super().__init__((address, 0), _Handler)
        self.posted: list[dict[str, Any]] = []
        self.called: list[str] = []
        self.logins: list[str | None] = []
        self.status, self.refusal, self.location = 200, "", ""
        self.url = f"http://{address}:{self.server_port}"


class _Handler(BaseHTTPRequestHandler):
    server: Hook

    def do_POST(self) -> None:
        body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        self.server.posted.append({"path": self.path, **body})
        self._answer()

    def do_GET(self) -> None:
        self.server.called.append(self.path)
        self._answer()

    def _answer(self) -> None:
        self.server.logins.append(self.headers["Authorization"])
        self.send_response(self.server.status)
        if self.server.location:
            self.send_header("Location", self.server.location)
        self.end_headers()
        refusal = self.server.refusal or f"{self.path} is closed"
        self.wfile.write(b"ok" if self.server.status == 200 else refusal.encode())

    def log_message(self, *_: Any) -> None:
        pass


@contextmanager
def webhook(address: str = "127.0.0.1") -> Iterator[Hook]:
    with Hook(address) as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.05,))
        thread.start()
        try:
            yield server
        finally:
            server.shutdown()
            thread.join()
