"""Threads that keep asking PostgreSQL servers. A frozen server holds up only its own."""

from __future__ import annotations

import socket
import threading
import time
from contextlib import closing, suppress

from pgstead.agent.daemon.libpq import SqlError, SqlSession
from pgstead.agent.daemon.member import LocalMember
from pgstead.agent.daemon.web import web_request
from pgstead.agent.failover.observation import OwnServer

_OWN_QUERY = """
SELECT pg_is_in_recovery(), pg_last_wal_receive_lsn(), sender_host,
  extract(epoch FROM clock_timestamp() - last_msg_receipt_time)
FROM (SELECT) AS one LEFT JOIN pg_stat_get_wal_receiver() ON true"""

_FOLLOWER_QUERY = """
SELECT current_setting('primary_conninfo'), host(inet_client_addr()) WHERE pg_is_in_recovery()"""

_STALLED = 3.5
"""Intervals between two answers of the agent's own server that count as a stall."""

_RETRY_SECONDS = 2.0
"""Between logins to a server that refuses them: each is a line in its log."""


class Probe(threading.Thread):
    """Asks every `interval`. `waiting` is since when there is no answer; None if there is one."""

    def __init__(self, member: LocalMember, address: str | None, interval: float) -> None:
        super().__init__(daemon=True)
        self.member, self.address, self.interval = member, address, interval
        self.waiting: float | None = None
        self.answered = self.ended = False

    def silence(self, now: float) -> float:
        waiting = self.waiting
        return 0.0 if waiting is None else now - waiting

    def run(self) -> None:
        with closing(SqlSession(self.member, self.address)) as session:
            failures = 0
            while not self.ended:
                asked = time.monotonic()
                self.waiting = self.waiting or asked
                try:
                    self._ask(session, asked)
                    alive, failures = True, 0
                except SqlError:
                    alive, failures = self._failed(session), failures + 1
                if alive:
                    self.waiting, self.answered = None, True
                time.sleep(_RETRY_SECONDS if failures > 50 else self.interval)  # noqa: PLR2004

    def _ask(self, session: SqlSession, asked: float) -> None:
        raise NotImplementedError

    def _failed(self, session: SqlSession) -> bool:
        """Whether there is a sign of life all the same, such as "too many clients"."""
        return session.ping() is not None


class LeaderProbe(Probe):
    """A server that is down while its Patroni runs is not silent: Patroni knows what to do."""

    def _ask(self, session: SqlSession, asked: float) -> None:  # noqa: ARG002
        session.rows("SELECT")

    def _failed(self, session: SqlSession) -> bool:
        if super()._failed(session):
            return True
        member, address = self.member, str(self.address)
        with suppress(OSError):
            try:
                socket.create_connection((address, member.port), timeout=1).close()
            except ConnectionRefusedError:
                api = str(member.api).replace(member.address, address)
                web_request(f"{api}/liveness", member.tls, timeout=1)
                return True
        return False


class FollowerProbe(Probe):
    """`followed` is when this standby was last asked and said that it follows this server.

    One that has revoked this server does not answer it; unless this host sends from another
    address than its own, so that such an answer does not count.
    """

    followed = 0.0

    def _ask(self, session: SqlSession, asked: float) -> None:
        rows, own = session.rows(_FOLLOWER_QUERY), self.member.address
        if rows and f"host={own}" in rows[0][0].split() and rows[0][1] == own:
            self.followed = asked


class OwnProbe(Probe):
    """`received` is when the server last got a message from the one that it streams from."""

    server = OwnServer()
    received = _began = _last = 0.0

    def steady(self, now: float) -> float:
        """For how long neither it nor this agent has stalled: only then was another one silent."""
        return 0.0 if now - self._last > _STALLED * self.interval else now - self._began

    def _ask(self, session: SqlSession, asked: float) -> None:
        ((recovering, position, sender, age),) = session.rows(_OWN_QUERY)
        standby, now = recovering == "t", time.monotonic()
        self._began, self._last = now - self.steady(now), now
        self.server = OwnServer(not standby, standby, standby and bool(position), sender)
        if age:
            self.received = asked - max(float(age), 0.0)

    def _failed(self, session: SqlSession) -> bool:
        serves = session.ping()
        self.server = OwnServer(primary=self.server.primary and bool(serves))
        return False
