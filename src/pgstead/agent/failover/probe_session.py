"""A probe's session with another member, which does not add to the load of a slow server."""

from __future__ import annotations

import math
import select
import socket
import struct
import time
from contextlib import suppress

from pgstead.agent.daemon.libpq import SqlError, SqlSession, libpq_arrays, libpq_functions
from pgstead.agent.daemon.member import LocalMember

_LONGEST_LOGIN = 30.0
"""Seconds after which even a login that the server has accepted is given up."""

_CONNECTION_BAD, _CONNECTION_STARTED, _POLLING_READING, _POLLING_WRITING = 1, 2, 1, 2
"""From libpq-fe.h."""

_AWAITED_EVENTS = {_POLLING_READING: select.POLLIN, _POLLING_WRITING: select.POLLOUT}

_TCP_INFO, _ESTABLISHED = struct.Struct("BxB53xI"), 1
"""Of linux/tcp.h: the state, the retransmissions, and the milliseconds since the last ACK."""

_KEEPALIVE_DUE = 1300
"""Milliseconds within which a kernel answers the keepalive that is sent each second."""


class ProbeSession(SqlSession):
    """A login that takes over `connect_timeout` is an error, but the next call continues it.

    A new one would cost the server another process and another TLS handshake, and end no sooner.
    """

    _login: int | None = None
    _login_began, _polling = 0.0, _POLLING_WRITING
    _prepared = ""
    _socket, _heard = -1, -math.inf

    def __init__(self, member: LocalMember, address: str | None, **other: str) -> None:
        super().__init__(member, address, crowded=False, keepalives_idle="1", **other)

    def kernel_silence(self, now: float) -> float:
        """Seconds since the server's host was last known to run. Any thread may ask.

        Its kernel acknowledges packets even while no process there gets a processor, and the own
        kernel keeps the time. A new connection would prove less: a storm of logins drops it.
        """
        with suppress(OSError), socket.fromfd(self._socket, 0, 0) as link:
            info = link.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _TCP_INFO.size)
            state, retransmits, unheard = _TCP_INFO.unpack(info)
            if state == _ESTABLISHED:
                is_overdue = retransmits or unheard > _KEEPALIVE_DUE
                self._heard = now - unheard / 1000 if is_overdue else now
        return now - self._heard

    def repeated_rows(self, query: str) -> list[list[str]]:
        """For the query that a probe keeps asking: to plan it costs more than to run it."""
        if query != self._prepared:
            self.rows(f"DEALLOCATE ALL; PREPARE probe AS {query}")
            self._prepared = query
        return self.rows("EXECUTE probe")

    @property
    def is_logging_in(self) -> bool:
        return self._login is not None

    def ping(self) -> bool | None:
        """The server answers a ping by asking for a password, which a login may still wait for."""
        if self.is_logging_in and not libpq_functions().PQconnectionUsedPassword(self._login):
            return None
        return super().ping()

    @property
    def is_open(self) -> bool:
        return self._handle is not None

    def close(self) -> None:
        self._socket = -1
        libpq_functions().PQfinish(self._login)
        self._login, self._prepared = None, ""
        super().close()

    def _log_in(self, options: dict[str, str]) -> int | None:
        pq, now = libpq_functions(), time.monotonic()
        if self._login is None:
            self._login = pq.PQconnectStartParams(*libpq_arrays(options))
            self._login_began, self._polling = now, _POLLING_WRITING
        deadline = now + float(options["connect_timeout"])
        while self._polling in _AWAITED_EVENTS and pq.PQstatus(self._login) != _CONNECTION_BAD:
            poller, self._socket = select.poll(), pq.PQsocket(self._login)
            poller.register(self._socket, _AWAITED_EVENTS[self._polling])
            if not poller.poll(1000 * max(deadline - time.monotonic(), 0)):
                # The kernel tries a host that it does not reach less and less often.
                is_unreached = pq.PQstatus(self._login) == _CONNECTION_STARTED
                if is_unreached or deadline - self._login_began > _LONGEST_LOGIN:
                    self.close()
                raise SqlError("the login timed out")
            self._polling = pq.PQconnectPoll(self._login)
        handle, self._login = self._login, None
        return handle
