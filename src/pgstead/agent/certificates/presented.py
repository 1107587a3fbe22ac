"""The certificate that a running server presents, which may differ from the one in its files."""

from __future__ import annotations

import re
import socket
import ssl
import struct
import time
from collections.abc import Iterator, Mapping
from contextlib import suppress
from datetime import datetime
from typing import NamedTuple

from pgstead.agent.health.finding import Finding
from pgstead.agent.health.limits import CERTIFICATE_NOTICE

SSL_REQUEST = struct.pack("!II", 8, 80877103)
"""Asks PostgreSQL or PgBouncer to begin TLS (PostgreSQL's manual, "Message Formats")."""

CERTIFICATE_TIMES = re.compile(rb"(?:\x17\x0d(\d{12})|\x18\x0f(\d{14}))Z" * 2)
"""When a certificate begins and ends (RFC 5280, 4.1.2.5): years have four digits from 2050 on."""


class Validity(NamedTuple):
    """When a certificate begins and ends, in seconds since 1970."""

    begins: float
    ends: float

    def is_ending(self, now: float) -> bool:
        """Whether it expires soon or has expired. A short-lived one counts in its last third."""
        return self.ends - now < min(CERTIFICATE_NOTICE, (self.ends - self.begins) / 3)


def unverifying_context() -> ssl.SSLContext:
    """A context that accepts expired certificates too. Send nothing through it."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    return context


def presented_validity(
    place: tuple[str, int], context: ssl.SSLContext, timeout: float, *, postgres: bool = False
) -> Validity:
    """The validity of a server's certificate. Raises `OSError` if it presents none.

    `postgres` is for servers with PostgreSQL's protocol. The others log an error unless the
    `context` has a client certificate.
    """
    with socket.create_connection(place, timeout=timeout) as plain:
        if postgres:
            plain.sendall(SSL_REQUEST)
            if plain.recv(1) != b"S":
                raise ConnectionError("the server does not use TLS")
        with context.wrap_socket(plain) as encrypted:
            encoded = encrypted.getpeercert(binary_form=True) or b""
            with suppress(OSError):  # say goodbye, or servers log an error; wait for no answer
                encrypted.settimeout(0)
                encrypted.unwrap()
    return validity_in(encoded)


def validity_in(encoded: bytes) -> Validity:
    """That of a certificate in DER. Raises `OSError` if it has none."""
    found = CERTIFICATE_TIMES.search(encoded)
    if found is None:
        raise ConnectionError("the server's certificate cannot be read")
    return Validity(
        _certificate_time(found[1] or found[2]), _certificate_time(found[3] or found[4])
    )


def _certificate_time(digits: bytes) -> float:
    text = digits.decode()
    if len(text) == len("YYMMDDHHMMSS"):
        text = ("20" if text < "50" else "19") + text
    return datetime.strptime(f"{text}+0000", "%Y%m%d%H%M%S%z").timestamp()


def expiry_problems(found: Mapping[str, Validity], file: object) -> Iterator[Finding]:
    """Certificates that expire soon or have expired; once for all that end on the same day."""
    now = time.time()
    alike: dict[tuple[str, bool], list[str]] = {}
    for machine, one in found.items():
        if one.is_ending(now):
            day = time.strftime("%Y-%m-%d", time.gmtime(one.ends))
            alike.setdefault((day, one.ends > now), []).append(machine)
    for (day, is_valid), machines in alike.items():
        words = f"expires on {day}" if is_valid else f"expired on {day}"
        yield Finding(
            f"{', '.join(machines)}: a certificate {words}",
            "certificate",
            f"`pgstead up {file}` renews those that pgstead issued",
            key=f"certificate expires on {day}",  # also afterwards, since that does not resolve it
        )
