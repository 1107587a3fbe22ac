"""Threads that keep asking one server, or one disk. A server that hangs holds up only its own."""

from __future__ import annotations

import errno
import math
import select
import socket
import struct
import threading
import time
from collections import deque
from collections.abc import Callable
from contextlib import closing, suppress

from pgstead.agent.common.files import probe_disk
from pgstead.agent.common.wal import parse_lsn
from pgstead.agent.daemon.libpq import SERVERS_WORDS, SqlError, SqlSession
from pgstead.agent.daemon.member import LocalMember
from pgstead.agent.daemon.web import web_request
from pgstead.agent.failover.load import BUSY_SECONDS, MANY_RUNNING, LoadGauge, read_process
from pgstead.agent.failover.observation import OwnServer
from pgstead.agent.failover.probe_session import ProbeSession
from pgstead.agent.failover.room import Room, read_room
from pgstead.agent.postgres.server_processes import ServerProcesses

_OWN_QUERY = """
SELECT pg_is_in_recovery(), pg_last_wal_receive_lsn(), pg_last_wal_replay_lsn(), sender_host,
  extract(epoch FROM clock_timestamp() - last_msg_receipt_time)
FROM (SELECT) AS one LEFT JOIN pg_stat_get_wal_receiver() ON true"""

_FOLLOWER_QUERY = """
SELECT current_setting('primary_conninfo'), host(inet_client_addr()) WHERE pg_is_in_recovery()"""

_SESSIONS_WAIT = """
SELECT FROM pg_stat_get_activity(NULL)
WHERE NOT pg_is_in_recovery() AND backend_type = 'client backend'
  AND (wait_event_type = 'IO'
    OR lower(wait_event) IN ('syncrep', 'bufferio', 'walwrite', 'walinsert'))
LIMIT 1"""

_RUNNING_QUERIES = """
SELECT count(*) FROM pg_stat_get_activity(NULL) WHERE state = 'active' AND wait_event IS NULL"""

TRIAL_COMMIT = "SELECT pg_logical_emit_message(true, 'pgstead', '')"
"""The least that makes a commit wait for the disk and for a standby."""

_LARGE_QUERY = f"SELECT '{'x' * 10000}'"
"""The question and the answer each need full packets, also with jumbo frames."""

_LARGE_PAUSE = 2.5

_GSS_REQUEST = struct.pack(">II", 8, 80877104)
"""PostgreSQL answers it before any login, and logs nothing if the client then leaves."""

_UNACCEPTED_SECONDS, _MOST_PENDING = 5.0, 5
"""A connection may have been lost, so another is tried; but a late answer counts too."""

_LONGEST_BACKOFF = 60.0
"""Seconds; PostgreSQL's `wal_receiver_timeout` then starts a new stream."""

_STALLED = 3.5
"""Intervals between two answers of the agent's own server that count as a stall."""

_RETRY_SECONDS, _QUICK_RETRIES = 2.0, 50
"""Each refused login is a line in the server's log, so after so many they come more slowly."""

SLOW_DISK_SECONDS = 3.0

_SLOW_ANSWER_SECONDS = 0.5

_OVERTAKING_ANSWERS = 5
"""A server under load shares its processor fairly, so it leaves no question behind so many."""


class Probe(threading.Thread):
    """Asks a server every `interval`, until it is `ended`; without an `address`, the own one.

    `waiting` is since when there has been no answer, or None. `answered` is whether one ever came.
    """

    def __init__(self, member: LocalMember, address: str | None, interval: float) -> None:
        super().__init__(daemon=True)
        self.member, self.address, self.interval = member, address, interval
        self.waiting: float | None = None
        self.answered = self.ended = False
        self.session, self._slow_at = ProbeSession(member, address), -math.inf
        self._answered_questions = deque([-math.inf] * _OVERTAKING_ANSWERS, _OVERTAKING_ANSWERS)

    def silence(self, now: float) -> float:
        """Seconds for which it has waited for an answer."""
        waiting = self.waiting
        return 0.0 if waiting is None else now - waiting

    def prompt_for(self, now: float) -> float:
        """Seconds for which no answer has been slow."""
        return 0.0 if self.silence(now) > _SLOW_ANSWER_SECONDS else now - self._slow_at

    def has_overtaken(self, asked: float) -> bool:
        """Whether it has had answers to several questions that it asked after that time."""
        return self._answered_questions[0] > asked

    def run(self) -> None:
        with closing(self.session) as session:
            failures = 0
            while not self.ended:
                asked = time.monotonic()
                self.waiting = self.waiting or asked
                try:
                    self._ask(session, asked)
                    self._answered_questions.append(asked)
                    alive, failures = True, 0
                except SqlError:
                    alive, failures = self._is_alive_despite_error(session), failures + 1
                if alive:
                    now = time.monotonic()
                    self._slow_at = now - self.prompt_for(now)
                    self.waiting, self.answered = None, True
                time.sleep(_RETRY_SECONDS if failures > _QUICK_RETRIES else self.interval)

    def _ask(self, session: ProbeSession, asked: float) -> None:
        raise NotImplementedError

    def _is_alive_despite_error(self, session: ProbeSession) -> bool:
        """A refusal such as "too many clients" is a sign of life."""
        return session.ping() is not None


class LeaderProbe(Probe):
    """Finds a silent leader. One whose server is down while its Patroni runs is left to Patroni.

    `crowded_at` is when a slow leader last said that many queries want a processor.
    """

    crowded_at, _was_open, _was_refused = -math.inf, False, False

    def _ask(self, session: ProbeSession, asked: float) -> None:
        self._was_open = session.is_open
        try:
            if self.prompt_for(asked) > BUSY_SECONDS:
                session.rows("SELECT")
            elif int(session.rows(_RUNNING_QUERIES)[0][0]) > MANY_RUNNING:
                self.crowded_at = time.monotonic()
        except SqlError as error:
            self._was_refused = bool(SERVERS_WORDS.search(str(error)))
            raise

    def _is_alive_despite_error(self, session: ProbeSession) -> bool:
        # A ping is the last resort, since the server's kernel cannot be heard meanwhile.
        if self._was_refused or self._was_open:
            return self._was_refused
        if super()._is_alive_despite_error(session):
            return True
        if session.is_logging_in:
            return False
        member, address = self.member, str(self.address)
        with suppress(OSError):
            try:
                socket.create_connection((address, member.port), timeout=1).close()
            except ConnectionRefusedError:
                api = str(member.api).replace(member.address, address)
                web_request(f"{api}/liveness", member.tls, timeout=1)
                return True
        return False


class CommitProbe(Probe):
    """Finds a leader that answers, but completes no commits.

    It tries a commit only when this standby gets no WAL while sessions on the leader wait for its
    disk or for a standby. So it writes nothing in a cluster that is idle, or that works. Without
    WAL it also tries large packets: a link that drops them lets no client get as far as a commit.
    `large_asked` is since when it waits for those.
    """

    def __init__(self, member: LocalMember, address: str, own: OwnProbe) -> None:
        super().__init__(member, address, 1.0)
        self._own = own
        self._large_passed, self.large_asked = 0.0, math.inf

    def _ask(self, session: ProbeSession, asked: float) -> None:
        self.large_asked = math.inf
        if asked - self._own.advanced < self.interval / 2:
            return
        sessions_wait = session.repeated_rows(_SESSIONS_WAIT)
        if sessions_wait or asked - self._large_passed > _LARGE_PAUSE:
            self.large_asked = time.monotonic()
            session.rows(_LARGE_QUERY)
            self._large_passed, self.large_asked = asked, math.inf
        if sessions_wait:
            session.rows(TRIAL_COMMIT)

    def _is_alive_despite_error(self, session: ProbeSession) -> bool:
        return self.large_asked == math.inf and super()._is_alive_despite_error(session)


class ConnectionProbe(Probe):
    """Finds a leader that serves its sessions, but takes no new one: its postmaster is stuck.

    A refusal is an answer. A connection that the kernel has accepted is waited for.
    """

    def __init__(self, member: LocalMember, address: str) -> None:
        super().__init__(member, address, _LARGE_PAUSE)

    def _ask(self, session: ProbeSession, asked: float) -> None:  # noqa: ARG002
        place = (str(self.address), self.member.port)
        pending: list[socket.socket] = []
        while not self.ended:
            try:
                pending.append(socket.create_connection(place, timeout=1))
                pending[-1].sendall(_GSS_REQUEST)
            except socket.timeout:
                pass
            except OSError:
                break
            if select.select(pending, [], [], _UNACCEPTED_SECONDS if pending else 0)[0]:
                break
            if len(pending) > _MOST_PENDING:
                pending.pop(0).close()
        for connection in pending:
            with suppress(OSError), connection:
                connection.setblocking(False)
                connection.recv(1)  # with unread data, the server would log a reset


class PeerProbe(Probe):
    """Whether replication from another standby would work.

    If it would not, the trouble is shared by all members, and another leader would not help.
    """

    def __init__(self, member: LocalMember, address: str, replicator: dict[str, str]) -> None:
        super().__init__(member, address, 1.0)
        self._began, self._failed_at = time.monotonic(), -math.inf
        # Only a superuser may set the usual options.
        self._replication = SqlSession(
            member, address, crowded=False, replication="true", options="", **replicator
        )

    def good_for(self, now: float) -> float:
        """Seconds for which the leader's replication could have worked as well as this one.

        After shared trouble, TCP waits up to as long again before it resends the leader's stream.
        """
        if not self.answered or self.silence(now) > SLOW_DISK_SECONDS:
            return 0.0
        backoff = min(max(self._failed_at - self._began, 0.0), _LONGEST_BACKOFF)
        return max(now - self._failed_at - backoff, 0.0)

    def _ask(self, session: ProbeSession, asked: float) -> None:
        session.rows(_LARGE_QUERY)
        with closing(self._replication):
            self._replication.rows("IDENTIFY_SYSTEM")
        if time.monotonic() - asked > SLOW_DISK_SECONDS:
            self._failed_at = time.monotonic()

    def _is_alive_despite_error(self, session: ProbeSession) -> bool:  # noqa: ARG002
        self._failed_at = time.monotonic()
        return False


class FollowerProbe(Probe):
    """On a leader: `followed` is when this standby was last asked, and said that it follows.

    A standby that has revoked this server does not answer it. Its block does not work if this host
    sends from another address than its own, so an answer counts only with the right address.
    """

    followed, _follows = 0.0, False

    def out_of_touch(self, now: float) -> float:
        """Seconds since its kernel was heard in a session whose last answer was that it follows."""
        return self.session.kernel_silence(now) if self._follows else math.inf

    def _ask(self, session: ProbeSession, asked: float) -> None:
        try:
            rows = session.repeated_rows(_FOLLOWER_QUERY)
        except SqlError:
            self._follows = False
            raise
        own = self.member.address
        self._follows = bool(rows) and f"host={own}" in rows[0][0].split() and rows[0][1] == own
        if self._follows:
            self.followed = asked


class OwnProbe(Probe):
    """Watches the agent's own server.

    `received` is when it last got any message from the server that it streams from, and `advanced`
    when it last received or replayed WAL.
    """

    server = OwnServer()
    received = advanced = _steady_since = _last_answer = 0.0
    _positions = ("", "")

    def steady(self, now: float) -> float:
        """Seconds since this server or the agent last stalled.

        The leader's silence counts only within that time, because a stalled agent hears nothing
        either.
        """
        is_stalled = now - self._last_answer > _STALLED * self.interval
        return 0.0 if is_stalled else now - self._steady_since

    def _ask(self, session: ProbeSession, asked: float) -> None:
        ((recovering, received, replayed, sender, age),) = session.repeated_rows(_OWN_QUERY)
        standby, now = recovering == "t", time.monotonic()
        self._steady_since, self._last_answer = now - self.steady(now), now
        if (received, replayed) != self._positions:
            self._positions, self.advanced = (received, replayed), now
        position = max(parse_lsn(text or "0/0") for text in (received, replayed))
        streamed, backlog = standby and bool(received), position - parse_lsn(replayed or "0/0")
        self.server = OwnServer(not standby, standby, streamed, sender, position, backlog)
        if age:
            self.received = asked - max(float(age), 0.0)

    def _is_alive_despite_error(self, session: ProbeSession) -> bool:
        serves = session.ping()
        self.server = OwnServer(primary=self.server.primary and bool(serves))
        return False


class DiskProbe(threading.Thread):
    """Writes to the disk of the member's data every two seconds, until it is `ended`.

    `room` is the better of the last two findings: a query's temporary files go when it fails.
    """

    def __init__(self, member: LocalMember) -> None:
        super().__init__(daemon=True)
        self.ended, self.room = False, Room.AMPLE
        self._data, self._error = member.data, ""
        self._waiting: float | None = None
        self._good_since = time.monotonic()

    def good_for(self, now: float) -> float:
        """Seconds since a write last failed or was slow."""
        return 0.0 if self.trouble(now, SLOW_DISK_SECONDS) else now - self._good_since

    def trouble(self, now: float, limit: float) -> str:
        """Why the disk is of no use, in words; empty if its writes take less than the limit."""
        waiting = self._waiting
        hangs = waiting is not None and now - waiting > limit
        return "its disk does not complete writes" if hangs else self._error

    def run(self) -> None:
        room = Room.AMPLE
        while not self.ended:
            began = self._waiting = time.monotonic()
            before, room = room, read_room(self._data)
            try:
                probe_disk(self._data)
                self._error = ""
            except OSError as error:  # missing data has its own alert
                is_broken = error.errno in (errno.EIO, errno.EROFS)
                self._error = f"its disk refuses writes ({error.strerror})" if is_broken else ""
                room = Room.NONE if error.errno in (errno.ENOSPC, errno.EDQUOT) else room
            self.room = max(before, room)
            if self._error or time.monotonic() - began > SLOW_DISK_SECONDS:
                self._good_since = time.monotonic()
            self._waiting = None
            time.sleep(2.0)


class LoadProbe(threading.Thread):
    """Samples the processes of the own server while it is a primary, until it is `ended`.

    It announces the time of each sample with load, and None after two without. It announces 0 for
    a postmaster that stands still.
    """

    ended = False

    def __init__(
        self, own: OwnProbe, disk: DiskProbe, announce: Callable[[float | None], None]
    ) -> None:
        super().__init__(daemon=True)
        self._own, self._disk, self._announce = own, disk, announce

    def run(self) -> None:
        server, gauge, is_busy = ServerProcesses(self._own.member.data), LoadGauge(), False
        while not self.ended:
            was_busy, is_busy, is_stuck = is_busy, False, False
            if self._own.server.primary:
                children = {pid: read_process(pid) for pid in server.children()}
                postmaster, now = read_process(server.postmaster), time.monotonic()
                hangs = bool(self._disk.trouble(now, SLOW_DISK_SECONDS))
                is_busy = gauge.is_busy(postmaster, children, now, disk_hangs=hangs)
                is_stuck = gauge.stands_still(now)
            if is_busy or is_stuck:
                self._announce(0 if is_stuck else round(time.time(), 1))
            elif not was_busy:
                self._announce(None)
            time.sleep(2.0)
