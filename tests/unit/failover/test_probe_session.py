"""A probe does not make a slow server begin one login after another."""

import math
import socket
import struct
from collections.abc import Iterator
from contextlib import closing

import pytest

from pgstead.agent.daemon.libpq import SqlError
from pgstead.agent.daemon.member import LocalMember, Tls
from pgstead.agent.failover import probe_session
from pgstead.agent.failover.probe_session import ProbeSession

ADDRESS = "127.9.0.1"


@pytest.fixture
def server() -> Iterator[socket.socket]:
    """Only its kernel answers, until the test does."""
    with socket.create_server((ADDRESS, 0)) as listener:
        listener.setblocking(False)
        yield listener


@pytest.fixture
def session(server: socket.socket) -> Iterator[ProbeSession]:
    member = LocalMember(
        "a", "shop", "", server.getsockname()[1], "", "", "", "postgres", "", Tls("")
    )
    with closing(ProbeSession(member, ADDRESS, connect_timeout="1", sslmode="disable")) as made:
        yield made


def test_a_slow_server_gets_one_connection_and_its_late_answer_is_read(
    server: socket.socket, session: ProbeSession
) -> None:
    for _ in range(2):
        with pytest.raises(SqlError, match="timed out"):
            session.rows("SELECT")
        assert session.ping() is None
    with server.accept()[0] as connection:
        with pytest.raises(BlockingIOError):
            server.accept()
        refusal = b"SFATAL\0C53300\0Mtoo many clients\0\0"
        connection.sendall(b"E" + struct.pack(">I", 4 + len(refusal)) + refusal)
        with pytest.raises(SqlError, match="too many clients"):
            session.rows("SELECT")
    assert not session.is_logging_in


def test_the_kernel_of_a_server_that_does_nothing_is_heard_until_the_session_ends(
    session: ProbeSession,
) -> None:
    assert session.kernel_silence(0) == math.inf
    for _ in range(2):  # only keepalives are answered in the second attempt
        with pytest.raises(SqlError, match="timed out"):
            session.rows("SELECT")
    assert session.kernel_silence(100) == 0
    session.close()
    assert session.kernel_silence(103) == 3


def test_a_login_is_given_up_in_the_end(
    session: ProbeSession, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(probe_session, "_LONGEST_LOGIN", 0.0)
    with pytest.raises(SqlError, match="timed out"):
        session.rows("SELECT")
    assert not session.is_logging_in


def test_a_closed_port_is_no_slow_server(server: socket.socket, session: ProbeSession) -> None:
    server.close()
    with pytest.raises(SqlError, match="refused"):
        session.rows("SELECT")
    assert not session.is_logging_in
