"""A server that lets a client in, and then never answers its statement."""

from __future__ import annotations

import socket
import struct
import threading
from collections.abc import Iterator
from contextlib import suppress

import psycopg
import pytest

from pgstead import deadline
from pgstead.clients.postgres import Login, PostgresClient, bounded
from pgstead.clients.postgres.bounded import BoundedConnection
from pgstead.errors import NoAnswer

WELCOME = b"R" + struct.pack("!ii", 8, 0) + b"Z" + struct.pack("!i", 5) + b"I"
"""AuthenticationOk and ReadyForQuery."""

HALF_AN_ANSWER = b"T" + struct.pack("!i", 1000) + b"\0"


@pytest.fixture(params=[b"", HALF_AN_ANSWER], ids=["silent", "dead in mid-answer"])
def connection(request: pytest.FixtureRequest) -> Iterator[BoundedConnection]:
    def serve() -> None:
        with suppress(OSError), server.accept()[0] as client:
            for answer in (WELCOME, request.param):
                client.recv(4096)
                client.sendall(answer)
            while client.recv(4096):
                pass

    with socket.create_server(("127.0.0.2", 0)) as server:
        threading.Thread(target=serve, daemon=True).start()
        host, port = server.getsockname()
        plain = {"sslmode": "disable", "gssencmode": "disable"}
        with BoundedConnection.connect(host=host, port=port, autocommit=True, **plain) as opened:
            yield opened


def test_the_client_gives_up_by_itself(
    connection: BoundedConnection, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(bounded, "SILENT_SECONDS", 0.2)
    with pytest.raises(psycopg.OperationalError, match="no answer within"):
        connection.execute("select 1")
    assert connection.closed


def test_it_gives_up_also_within_a_transaction_and_at_a_deadline(
    connection: BoundedConnection, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(bounded, "SILENT_SECONDS", 3600.0)
    with pytest.raises(NoAnswer), deadline.within(0.2), connection.transaction():
        pass
    assert connection.closed


def test_a_statement_without_a_time_limit_may_be_silent_for_longer(
    connection: BoundedConnection, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(bounded, "SILENT_SECONDS", 0.0)
    client = PostgresClient(connection, Login("127.0.0.2", 5432, "postgres", "", ""))
    monkeypatch.setattr(client, "rows", lambda _sql: [])  # this server would not answer the SET
    client.unhurried()
    with pytest.raises(NoAnswer), deadline.within(0.5):
        connection.execute("reindex database app")
