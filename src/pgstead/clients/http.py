"""HTTPS with a client certificate, as the servers' own APIs require it.

It uses the standard library's client: importing a larger one takes longer than all requests of
an `up` with nothing to do.
"""

from __future__ import annotations

import http.client
import json
import socket
import ssl
import sys
import threading
import time
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, field, replace
from typing import Any

from pgstead import debug_log
from pgstead.clients.tls import client_context
from pgstead.connection import host_port
from pgstead.deadline import stretch
from pgstead.errors import ClientError
from pgstead.membership import TlsClient

TIMEOUT = 3.0
"""Seconds to connect, and to wait for each part of an answer."""

KEPT_SECONDS = 60.0
"""A connection that stays open is used so long: then certificates are checked again."""

HURRIED, ASKED_AGAIN = 0.3, 10.0
"""Seconds for a server that was silent a moment ago, so that it does not delay each look, and until
it gets all of its time again."""

SHOWN = 300
"""Characters of a server's answer that an error shows at most."""


class Unreachable(ClientError):
    """A server that could not be asked: it does not listen, answer in time, or speak TLS."""


@dataclass(frozen=True, slots=True)
class Answer:
    """An HTTP answer; `asked` names the server and the request, for errors."""

    asked: str
    status: int
    text: str

    @property
    def ok(self) -> bool:
        """Whether the server did what it was asked."""
        return 200 <= self.status < 300  # noqa: PLR2004 - HTTP's own

    def json(self) -> Any:
        """The parsed body. Raises `ClientError` if it is no JSON."""
        try:
            return json.loads(self.text)
        except ValueError:
            raise self.error("an answer that is not JSON") from None

    def error(self, what: str = "") -> ClientError:
        """The error to raise when this answer is not the expected one."""
        said = self.text.strip()[:SHOWN] or "nothing"
        return ClientError(f"{self.asked}: {what or 'status'} {self.status}: {said}")


@dataclass(frozen=True, slots=True)
class Https:
    """One server's HTTPS interface."""

    host: str
    port: int
    tls: TlsClient
    timeout: float = TIMEOUT

    def ask(
        self,
        method: str,
        path: str,
        body: object = None,
        *,
        headers: Mapping[str, str] | None = None,
        timeout: float | None = None,
    ) -> Answer:
        """Send one request; `body` becomes JSON. Any status is an answer.

        Raises `Unreachable` if there is none.
        """
        server = replace(self, timeout=(timeout or self.timeout) * stretch())
        if _idle is not None and timeout in (None, self.timeout):
            with _idle.borrowed(server) as kept:
                return kept.ask(method, path, body, headers=headers)
        with closing(KeptHttps(server)) as once:
            return once.ask(method, path, body, headers=headers)


@dataclass(slots=True)
class KeptHttps:
    """An HTTPS client with a persistent connection, for one thread that polls.

    It reconnects where the server has closed the connection meanwhile.
    """

    server: Https
    _connection: http.client.HTTPSConnection | None = None

    def ask(
        self,
        method: str,
        path: str,
        body: object = None,
        *,
        headers: Mapping[str, str] | None = None,
    ) -> Answer:
        """Send one request over the persistent connection, and return the answer."""
        server = self.server
        asked = f"{method} https://{host_port(server.host, server.port)}{path}"
        data = None if body is None else json.dumps(body)
        sent = {"Content-Type": "application/json", **(headers or {})}
        with debug_log.call(asked) as call:
            answer = self._exchange(asked, method, path, data, sent)
            call.outcome = f"status {answer.status}"
        return answer

    def _exchange(
        self, asked: str, method: str, path: str, data: str | None, sent: Mapping[str, str]
    ) -> Answer:
        try:
            if self._connection is not None:
                with suppress(*_CLOSED):
                    return self._send(asked, method, path, data, sent)
            return self._send(asked, method, path, data, sent)
        except (OSError, http.client.HTTPException) as error:
            raise Unreachable(f"{asked}: no answer: {_reason(error)}") from None

    def _send(
        self, asked: str, method: str, path: str, data: str | None, sent: Mapping[str, str]
    ) -> Answer:
        server = self.server
        self._connection = self._connection or http.client.HTTPSConnection(
            server.host, server.port, context=client_context(server.tls), timeout=server.timeout
        )
        try:
            self._connection.request(method, path, data, sent)
            return _answer(self._connection, asked)
        except BaseException:
            self.close()
            raise

    def close(self) -> None:
        """Close the connection; the next request opens another."""
        if self._connection is not None:
            self._connection.close()
            self._connection = None


@dataclass(slots=True)
class _Idle:
    """Open connections that nobody uses now, each with the time when it was opened."""

    _free: dict[Https, list[tuple[float, KeptHttps]]] = field(default_factory=dict)
    _silent: dict[Https, float] = field(default_factory=dict)
    """When servers that did not answer in time were last given all of their time."""
    _guard: threading.Lock = field(default_factory=threading.Lock)

    @contextmanager
    def borrowed(self, server: Https) -> Iterator[KeptHttps]:
        """A connection to that server for one request: an idle one if there is one."""
        began = time.monotonic()
        if began - self._silent.get(server, -ASKED_AGAIN) < ASKED_AGAIN:
            with closing(KeptHttps(replace(server, timeout=HURRIED))) as hurried:
                yield hurried
            self._silent.pop(server, None)
            return
        opened, kept = self._take(server)
        try:
            yield kept
        except Unreachable:
            if time.monotonic() - began >= server.timeout:
                self._silent[server] = time.monotonic()
            raise
        self._silent.pop(server, None)
        with self._guard:
            self._free.setdefault(server, []).append((opened, kept))

    def _take(self, server: Https) -> tuple[float, KeptHttps]:
        now = time.monotonic()
        with self._guard:
            free = self._free.get(server, [])
            while free:
                opened, kept = free.pop()
                if now - opened < KEPT_SECONDS:
                    return opened, kept
                kept.close()
        return now, KeptHttps(server)

    def close(self) -> None:
        with self._guard:
            for _, kept in (one for free in self._free.values() for one in free):
                kept.close()
            self._free.clear()


_idle: _Idle | None = None


@contextmanager
def keeping_connections() -> Iterator[None]:
    """Keep connections open between requests: a new one costs each look 3 ms of a processor.

    Only for processes that look and change nothing, since a request is sent again where the server
    has closed the connection meanwhile.
    """
    global _idle  # noqa: PLW0603 - for all clients of this process, in all its threads
    before, _idle = _idle, _Idle()
    mine = _idle
    try:
        yield
    finally:
        _idle = before
        mine.close()


_CLOSED = (ConnectionError, ssl.SSLError, http.client.HTTPException)
"""Errors of a connection that the server has closed while it was idle."""


def _answer(connection: http.client.HTTPSConnection, asked: str) -> Answer:
    """Read an answer, and acknowledge its first part at once.

    Patroni sends its answers in two parts, the second once the first is acknowledged. Linux
    delays that by 40 ms (tcp(7), TCP_QUICKACK; Patroni 4.1.5).
    """
    if sys.platform == "linux":
        connection.sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_QUICKACK, 1)
    response = connection.getresponse()
    return Answer(asked, response.status, response.read().decode(errors="replace"))


def _reason(error: Exception) -> str:
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"its certificate is not accepted: {error.verify_message}"
    return str(error) or type(error).__name__
