"""Pauses and resumes a connection pooler through its console."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing, suppress
from functools import partial

from pgstead.agent.common.wait import wait_for_zero, wait_until
from pgstead.agent.daemon.libpq import SqlError, SqlSession
from pgstead.agent.daemon.member import LocalMember
from pgstead.agent.pooler.console import former_processes
from pgstead.agent.pooler.idle_connections import IDLE_TIMEOUT, LONGER, SHEDDING

_CONSOLE = "pgbouncer"
"""The name of the console's database, and of its user."""

_POLL_SECONDS = 0.005
_LOGIN_SECONDS = 0.5
_FORMER_SECONDS = 10.0

_CLOSING_SECONDS = 0.5
"""For the next unused connection to end. PgBouncer looks for them three times a second."""

_QUIET_SECONDS, SETTLING_SECONDS = 0.03, 10.0
"""Without a login to the server; and the longest wait for such a moment."""


class Pooler:
    """Raises `SqlError` if it cannot be reached. It logs in before anybody waits."""

    def __init__(self, member: LocalMember, address: str, port: int, password: str) -> None:
        login = {"port": str(port), "user": _CONSOLE, "dbname": _CONSOLE, "password": password}
        self._console = partial(SqlSession, member, address, crowded=False, options="", **login)
        self._resuming = self._console()
        settings = _settings(self._resuming)
        self._has_former = former_processes(settings).running
        self._keeps_idle = settings[IDLE_TIMEOUT] in LONGER[:-1]
        self.keeps_sessions = settings["pool_mode"] == "session"
        """Its clients keep their server until they leave, so a pause would never be complete."""
        self.prepare()

    def prepare(self) -> None:
        """Log in for a `pause`. The session of an earlier one may still wait for its answer."""
        self._pausing = self._console()
        self._pausing.rows("SHOW VERSION")
        self._is_resumed = self._serves = False

    def shed(self) -> None:
        """Close the unused connections of many pools now; in a pause all would wait for that.

        It returns once logins are rare, since a pause fails those that are under way. Pools log in
        again if they need a connection that was closed here, or ended with a long transaction.
        """
        if self.keeps_sessions:
            return
        with closing(self._console()) as console:
            if self._keeps_idle:
                console.rows(f"SET {IDLE_TIMEOUT} = '{SHEDDING}'")
                wait_for_zero(lambda: len(console.rows("SHOW SERVERS")), _CLOSING_SECONDS)
                console.rows(f"SET {IDLE_TIMEOUT} = '{LONGER[0]}'")
            logs_in = partial(_is_logging_in, console)
            _wait_while(
                lambda: wait_until(logs_in, _QUIET_SECONDS, _POLL_SECONDS), SETTLING_SECONDS
            )

    def pause(self) -> None:
        """Start no more transactions; returns when all have ended. Raises `SqlError`."""
        with closing(self._pausing) as console:
            if not self.keeps_sessions:
                _wait_while(partial(_is_logging_in, console), _LOGIN_SECONDS)
            if self._is_resumed:  # it took so long to answer
                return
            console.rows("PAUSE")
            if self._has_former:
                _wait_while(lambda: former_processes(_settings(console)).running, _FORMER_SECONDS)

    def resume(self) -> None:
        """A pooler that this does not reach ends its pause by itself."""
        self._is_resumed = True
        with suppress(SqlError):
            self._resuming.rows("RESUME")
            self._serves = True

    def await_logins(self, seconds: float) -> None:
        """Return once the pools that have waited are connected again. Raises `SqlError`."""
        if self._serves:  # else `resume` may still use the session
            wait_until(lambda: not _is_logging_in(self._resuming), seconds, _QUIET_SECONDS)


def _wait_while(condition: Callable[[], bool], seconds: float) -> None:
    wait_until(lambda: not condition(), seconds, _POLL_SECONDS)


def _is_logging_in(console: SqlSession) -> bool:
    """See `console.is_logging_in`. While hundreds of pools are read, the next login would begin."""
    return any(row[console.columns.index("state")] == "new" for row in console.rows("SHOW SERVERS"))


def _settings(console: SqlSession) -> dict[str, str]:
    return {row[0]: row[1] for row in console.rows("SHOW CONFIG")}
