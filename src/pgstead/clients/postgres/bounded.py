"""A psycopg connection that does not wait for ever.

A server cannot obey `statement_timeout` while it waits for its disk or is frozen, and TCP notices
neither. This module imports psycopg, so import it only where a connection is made.
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from typing import Any

import psycopg
import psycopg.waiting

from pgstead import deadline

SILENT_SECONDS = 45.0
"""Longer than the sessions' `statement_timeout`, so that a server that can gives its own error."""

LOOK_SECONDS = 3.0
"""Between two questions whether a long statement makes progress."""


class _Silent(Exception):
    """The server has neither sent nor taken anything for `SILENT_SECONDS`."""


class BoundedConnection(psycopg.Connection[Any]):
    """Closes itself once the server is silent for too long, or the caller's deadline passes."""

    is_unhurried = False
    """Whether its statements have no time limit, so that silence means nothing."""

    has_moved: Callable[[], bool] | None = None
    """Whether a long statement has made progress since the last call; that counts as an answer."""

    def wait(self, gen: Any, *arguments: Any, **options: Any) -> Any:
        """Every exchange with the server passes through here, also a commit and a rollback."""
        try:
            if self.has_moved is not None:
                return self._wait_without_cancel(_watched(gen, self))
            return super().wait(_watched(gen, self), *arguments, **options)
        except _Silent:
            # No cancel: it could hang too, and would end a commit's wait for its standby.
            self.close()
            lacking = "answer within" if self.has_moved is None else "progress for"
            raise psycopg.OperationalError(
                f"no {lacking} {SILENT_SECONDS:g} s; the statement may still take effect"
            ) from None
        except deadline.Expired:
            self.close()
            raise

    def _wait_without_cancel(self, exchange: Generator[Any, Any, Any]) -> Any:
        """At Ctrl-C psycopg would cancel, and a cancelled DROP DATABASE leaves an invalid one."""
        try:
            return psycopg.waiting.wait(exchange, self.pgconn.socket, interval=0.1)
        finally:
            if self.pgconn.transaction_status == psycopg.pq.TransactionStatus.ACTIVE:
                self.close()


def send_upstream(connection: psycopg.Connection[Any], start: str, message: bytes) -> None:
    """Begin streaming with the command `start`, send one message of a standby, and end it."""
    server, statuses = connection.pgconn, psycopg.pq.ExecStatus

    def results() -> Generator[Any, Any]:
        """Up to the last one, or to the one that begins the stream."""
        while True:
            while server.flush() or server.is_busy():
                yield psycopg.waiting.Wait.R
                server.consume_input()
            result = server.get_result()
            if result is None or result.status == statuses.COPY_BOTH:
                return
            if result.status == statuses.FATAL_ERROR:
                raise psycopg.OperationalError(result.error_message.decode(errors="replace"))

    def exchange() -> Generator[Any, Any]:
        server.send_query(start.encode())
        yield from results()
        server.put_copy_data(message)
        server.put_copy_end()
        while (size := server.get_copy_data(1)[0]) >= 0:
            if not size:
                yield psycopg.waiting.Wait.R
                server.consume_input()
        yield from results()

    connection.wait(exchange())


def _watched(
    exchange: Generator[Any, Any, Any], connection: BoundedConnection
) -> Generator[Any, Any, Any]:
    """The same exchange. psycopg resumes it ten times a second, with 0 if nothing has happened."""
    heard = asked = deadline.now()
    try:
        wanted = next(exchange)
        while True:
            ready = yield wanted
            if ready:
                heard = deadline.now()
            elif connection.has_moved and deadline.now() - asked > LOOK_SECONDS:
                if connection.has_moved():
                    heard = deadline.now()
                asked = deadline.now()
            if deadline.now() - heard > SILENT_SECONDS and not connection.is_unhurried:
                raise _Silent
            deadline.check()
            wanted = exchange.send(ready)
    except StopIteration as end:
        return end.value
