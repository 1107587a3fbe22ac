"""A psycopg connection that does not wait for ever.

A server cannot obey `statement_timeout` while it waits for its disk or is frozen, and TCP notices
neither. This module imports psycopg, so import it only where a connection is made.
"""

from __future__ import annotations

import math
from collections.abc import Generator
from typing import Any

import psycopg

from pgstead import deadline

SILENT_SECONDS = 45.0
"""Longer than the sessions' `statement_timeout`, so that a server that can gives its own error."""


class _Silent(Exception):
    """The server has neither sent nor taken anything for `SILENT_SECONDS`."""


class BoundedConnection(psycopg.Connection[Any]):
    """Closes itself once the server is silent for too long, or the caller's deadline passes."""

    is_unhurried = False
    """Whether its statements have no time limit, so that silence means nothing."""

    def wait(self, gen: Any, *arguments: Any, **options: Any) -> Any:
        """Every exchange with the server passes through here, also a commit and a rollback."""
        try:
            limit = math.inf if self.is_unhurried else SILENT_SECONDS
            return super().wait(_watched(gen, limit), *arguments, **options)
        except _Silent:
            # No cancel: it could hang too, and would end a commit's wait for its standby.
            self.close()
            raise psycopg.OperationalError(
                f"no answer within {SILENT_SECONDS:g} s; the statement may still take effect"
            ) from None
        except deadline.Expired:
            self.close()
            raise


def _watched(exchange: Generator[Any, Any, Any], limit: float) -> Generator[Any, Any, Any]:
    """The same exchange. psycopg resumes it ten times a second, with 0 if nothing has happened."""
    heard = deadline.now()
    try:
        wanted = next(exchange)
        while True:
            ready = yield wanted
            if ready:
                heard = deadline.now()
            elif deadline.now() - heard > limit:
                raise _Silent
            deadline.check()
            wanted = exchange.send(ready)
    except StopIteration as end:
        return end.value
