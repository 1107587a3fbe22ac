"""What `status` says of the certificates that servers present."""

from __future__ import annotations

import socket
import ssl
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from datetime import UTC, datetime, timedelta

import pytest

from pgstead.agent.certificates.presented import SSL_REQUEST, Validity, expiry_problems
from pgstead.agent.health.finding import about
from pgstead.certificates import CertificateRequest, KeyPair, issue, make_authority, read
from pgstead.clusters import certificates
from pgstead.machine import Machine, Software
from pgstead.membership import PatroniMember, PostgresAccess, TlsClient
from pgstead.pem_files import pem_file

HOST, DAY = "127.9.3.1", 86400.0
NOW = datetime.now(UTC)
SIGNER = make_authority("a", "a", validity_hours=876_000, now=NOW - timedelta(days=4000))


def pair(began: timedelta, days: int) -> KeyPair:
    request = CertificateRequest("a", "a", "a", "a", (HOST,), validity_hours=days * 24)
    return issue(request, SIGNER, now=NOW + began)


@contextmanager
def presenting(shown: KeyPair, *, postgres: bool = False) -> Iterator[int]:
    """The port of a server that takes one connection."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    with pem_file(shown.certificate + shown.key) as file:
        context.load_cert_chain(file)

    def serve() -> None:
        with suppress(OSError), server.accept()[0] as plain:
            if postgres and plain.recv(8) == SSL_REQUEST:
                plain.sendall(b"S")
            context.wrap_socket(plain, server_side=True).close()

    with socket.create_server((HOST, 0)) as server:
        threading.Thread(target=serve, daemon=True).start()
        yield server.getsockname()[1]


def member(api: int, port: int) -> Machine:
    tls = TlsClient(SIGNER.certificate, "", "")
    found = PatroniMember(
        "a", "/", "db", HOST, tls, {}, PostgresAccess(()), port=port, api_port=api
    )
    return Machine("db", "db", HOST, Software(), found)


@pytest.mark.parametrize("postgres_first", [True, False])
@pytest.mark.parametrize("first", [(-400, 365), (0, 20_000)], ids=["expired", "after 2049"])
def test_the_earliest_counts(first: tuple[int, int], *, postgres_first: bool) -> None:
    early, late = pair(timedelta(days=first[0]), first[1]), pair(timedelta(), 30_000)
    of_postgres, of_patroni = (early, late) if postgres_first else (late, early)
    with presenting(of_patroni) as api, presenting(of_postgres, postgres=True) as port:
        found = certificates.look([member(api, port)])
    known = read(early.certificate)
    assert found == {"db": (known.not_before.timestamp(), known.not_after.timestamp())}


def test_a_machine_that_is_off_has_none() -> None:
    with socket.socket() as unused:
        unused.bind((HOST, 0))
        port = unused.getsockname()[1]
        assert certificates.look([member(port, port)]) == {}


def test_problems_name_the_machines_and_the_cure() -> None:
    now = time.time()
    days = {"a": (-400, 9), "b": (-400, 9), "c": (-400, -2), "far": (-400, 15), "short": (-2, 5)}
    found = {name: Validity(now + a * DAY, now + b * DAY) for name, (a, b) in days.items()}
    soon, over = expiry_problems(found, "shop.yaml")
    assert soon.startswith("a, b: a certificate expires on 20")
    assert over.startswith("c: a certificate expired on 20")
    assert over.endswith("; `pgstead up shop.yaml` renews those that pgstead issued")
    assert about(soon).startswith("certificate expires on 20"), "whichever machines answer"
