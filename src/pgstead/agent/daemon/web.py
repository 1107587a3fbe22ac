"""HTTPS to the cluster's own servers, never through a proxy."""

from __future__ import annotations

import http.client
import json
import ssl
from typing import Any
from urllib.parse import urlsplit

from pgstead.agent.daemon.member import Tls


class WebLink:
    """A connection to `address:port` that is kept between requests. For one thread.

    Each new connection reads the certificates again, since `up` renews them.
    """

    def __init__(self, place: str, tls: Tls) -> None:
        self.place, self._tls = place, tls
        self._link: http.client.HTTPSConnection | None = None

    def request(
        self,
        method: str,
        path: str,
        body: object = None,
        *,
        timeout: float,
        headers: dict[str, str] | None = None,
    ) -> tuple[int, Any]:
        """The status, and the JSON or else the text. Raises `OSError` without an answer."""
        try:
            link = self._link = self._link or self._connection()
            link.timeout = timeout
            if link.sock is not None:
                link.sock.settimeout(timeout)
            sent = None if body is None else json.dumps(body).encode()
            link.request(method, path, sent, headers or {})
            answer = link.getresponse()
            text = answer.read().decode(errors="replace")
        except (OSError, http.client.HTTPException) as error:
            self.close()
            raise OSError(f"{self.place}: {str(error) or type(error).__name__}") from error
        try:
            return answer.status, json.loads(text)
        except ValueError:
            return answer.status, text

    def close(self) -> None:
        if self._link is not None:
            self._link.close()
        self._link = None

    def _connection(self) -> http.client.HTTPSConnection:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.set_ecdh_curve("prime256v1")  # with another, Patroni lets the handshake begin again
        context.load_verify_locations(self._tls.ca)
        if self._tls.certificate:
            context.load_cert_chain(self._tls.certificate, self._tls.key)
        return http.client.HTTPSConnection(self.place, context=context)


def web_request(
    url: str, tls: Tls, method: str = "GET", body: object = None, *, timeout: float = 5.0
) -> tuple[int, Any]:
    """One request on a connection of its own, e.g. to Patroni's API."""
    parts = urlsplit(url)
    link = WebLink(parts.netloc, tls)
    try:
        path = f"{parts.path}?{parts.query}" if parts.query else parts.path
        return link.request(method, path, body, timeout=timeout)
    finally:
        link.close()
