"""Pauses and resumes a connection pooler through its console."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing, suppress
from functools import partial

from pgstead.agent.common.wait import wait_until
from pgstead.agent.daemon.libpq import SqlError, SqlSession
from pgstead.agent.daemon.member import LocalMember
from pgstead.agent.pooler.console import former_processes, is_logging_in

_CONSOLE = "pgbouncer"
"""The name of the console's database, and of its user."""

_POLL_SECONDS = 0.005
_LOGIN_SECONDS = 0.1
_FORMER_SECONDS = 10.0


class Pooler:
    """Raises `SqlError` if it cannot be reached. It logs in before anybody waits."""

    def __init__(self, member: LocalMember, address: str, port: int, password: str) -> None:
        login = {"port": str(port), "user": _CONSOLE, "dbname": _CONSOLE, "password": password}
        self._console = partial(SqlSession, member, address, crowded=False, options="", **login)
        self._resuming = self._console()
        settings = _settings(self._resuming)
        self._has_former = former_processes(settings).running
        self.keeps_sessions = settings["pool_mode"] == "session"
        """Its clients keep their server until they leave, so a pause would never be complete."""
        self.prepare()

    def prepare(self) -> None:
        """Log in for a `pause`. The session of an earlier one may still wait for its answer."""
        self._pausing = self._console()
        self._pausing.rows("SHOW VERSION")
        self._is_resumed = False

    def pause(self) -> None:
        """Start no more transactions; returns when all have ended. Raises `SqlError`."""
        with closing(self._pausing) as console:
            if not self.keeps_sessions:
                _wait_while(lambda: is_logging_in(_pools(console)), _LOGIN_SECONDS)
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


def _wait_while(condition: Callable[[], bool], seconds: float) -> None:
    wait_until(lambda: not condition(), seconds, _POLL_SECONDS)


def _pools(console: SqlSession) -> list[dict[str, str]]:
    return [dict(zip(console.columns, row)) for row in console.rows("SHOW POOLS")]


def _settings(console: SqlSession) -> dict[str, str]:
    return {row[0]: row[1] for row in console.rows("SHOW CONFIG")}
