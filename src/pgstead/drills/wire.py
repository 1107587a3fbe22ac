"""A connection to PostgreSQL where each wait can have a timeout and can be cancelled.

psycopg's own connections wait for an answer for ever. A drill has clients with a timeout, and
others that hang on a frozen server until the drill ends.
"""

from __future__ import annotations

import select
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import TYPE_CHECKING

from pgstead.agent.postgres.pgoptions import pgoptions, pin_newer
from pgstead.errors import ClientError

if TYPE_CHECKING:
    from psycopg.pq.abc import PGconn, PGresult

LOOK = 0.1
"""Seconds between two checks whether the wait was cancelled."""

Rows = list[tuple[str | None, ...]]


class Failed(ClientError):
    """An error of the server or the connection."""


class CalledOff(ClientError):
    """The wait was cancelled: the drill is over."""


@dataclass(frozen=True, slots=True)
class Patience:
    """How long to wait for a connection or an answer: `seconds`, or None for ever."""

    seconds: float | None
    called_off: Callable[[], bool] = lambda: False


class Wire:
    """One connection, used by one thread. All methods raise `Failed` and `CalledOff`."""

    def __init__(self, connection: PGconn, patience: Patience) -> None:
        self._connection = connection
        self._patience = patience

    def rows(self, sql: str) -> Rows:
        """Run one statement, which commits by itself; gives its rows as texts."""
        limit = self.begin(sql)
        with _understood():
            return _texts(self._result(limit))

    def number(self, sql: str) -> int:
        """The one value that a query gives; 0 for NULL."""
        return int(self.rows(sql)[0][0] or 0)

    def begin(self, sql: str) -> _Limit:
        """Send a statement; gives the time limit for its answer, which need not be read."""
        limit = _Limit(self._patience, "an answer")
        with _understood():
            self._connection.send_query(sql.encode())
            while self._connection.flush():
                limit.wait(self._connection.socket, select.POLLIN | select.POLLOUT)
                self._connection.consume_input()
        return limit

    def _result(self, limit: _Limit) -> PGresult:
        last: PGresult | None = None
        while True:
            while self._connection.is_busy():
                limit.wait(self._connection.socket, select.POLLIN)
                self._connection.consume_input()
            result = self._connection.get_result()
            if result is None:
                break
            last = result
        if last is None:
            raise Failed("the connection gave no result")
        return last

    def close(self) -> None:
        """Close the connection without waiting for the server."""
        self._connection.finish()


def connect(uri: str, patience: Patience, answers: Patience | None = None) -> Wire:
    """Connect to one host; `answers` is the patience for statements, by default the same.

    Its settings are pgstead's own, then the `options` of the URI. Raises `Failed` and `CalledOff`.
    """
    from psycopg import conninfo, pq  # noqa: PLC0415 - heavy: a tenth of a second

    limit = _Limit(patience, "a connection")
    with _understood():
        options = f"{pgoptions()} {conninfo.conninfo_to_dict(uri).get('options', '')}"
        pinned = conninfo.make_conninfo(uri, options=options)
        connection = pq.PGconn.connect_start(pinned.encode())
    try:
        with _understood():
            _establish(connection, limit)
        if newer := pin_newer(connection.server_version // 10_000):
            Wire(connection, patience).rows(newer)
    except ClientError:
        connection.finish()
        raise
    return Wire(connection, answers or patience)


def _establish(connection: PGconn, limit: _Limit) -> None:
    from psycopg.pq import ConnStatus, PollingStatus  # noqa: PLC0415 - loaded by now

    connection.nonblocking = 1
    if connection.status == ConnStatus.BAD:
        raise Failed(_line(connection.get_error_message()))
    wanted = {PollingStatus.READING: select.POLLIN, PollingStatus.WRITING: select.POLLOUT}
    state = PollingStatus.WRITING  # to begin with (libpq manual, PQconnectPoll)
    while state != PollingStatus.OK:
        limit.wait(connection.socket, wanted.get(state, select.POLLIN | select.POLLOUT))
        state = PollingStatus(connection.connect_poll())
        if state == PollingStatus.FAILED:
            raise Failed(_line(connection.get_error_message()))


class _Limit:
    """The time limit of one wait."""

    def __init__(self, patience: Patience, what: str) -> None:
        self._patience = patience
        self._what = what
        self._end = None if patience.seconds is None else time.monotonic() + patience.seconds

    def wait(self, socket: int, events: int) -> None:
        """Wait until the socket is ready for one of these events."""
        poll = select.poll()
        poll.register(socket, events)
        while True:
            left = LOOK if self._end is None else self._end - time.monotonic()
            if left <= 0:
                raise Failed(
                    f"timed out after {self._patience.seconds:g} s waiting for {self._what}"
                )
            if poll.poll(min(left, LOOK) * 1000):
                return
            if self._patience.called_off():
                raise CalledOff("the drill is over")


@contextmanager
def _understood() -> Iterator[None]:
    """Turn psycopg's errors into `Failed`."""
    import psycopg  # noqa: PLC0415 - loaded by now

    try:
        yield
    except psycopg.Error as error:
        raise Failed(_line(str(error))) from None


def _texts(result: PGresult) -> Rows:
    from psycopg.pq import ExecStatus  # noqa: PLC0415 - loaded by now

    if result.status not in (ExecStatus.TUPLES_OK, ExecStatus.COMMAND_OK):
        raise Failed(_line(result.get_error_message()))
    columns = range(result.nfields)
    return [
        tuple(_text(result.get_value(row, column)) for column in columns)
        for row in range(result.ntuples)
    ]


def _text(value: bytes | None) -> str | None:
    return None if value is None else bytes(value).decode()


def _line(message: str) -> str:
    """The first line of what libpq says."""
    return next((line.strip() for line in message.splitlines() if line.strip()), "no reason given")
