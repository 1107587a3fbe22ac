"""Pauses and resumes a connection pooler through its console."""

from __future__ import annotations

from contextlib import closing, suppress
from functools import partial

from pgstead.agent.daemon.libpq import SqlError, SqlSession
from pgstead.agent.daemon.member import LocalMember

_CONSOLE = "pgbouncer"
"""The name of the console's database, and of its user."""


class Pooler:
    """Raises `SqlError` if it cannot be reached. It logs in before anybody waits."""

    def __init__(self, member: LocalMember, address: str, port: int, password: str) -> None:
        login = {"port": str(port), "user": _CONSOLE, "dbname": _CONSOLE, "password": password}
        self._console = partial(SqlSession, member, address, crowded=False, options="", **login)
        self._resuming = self._console()
        settings = {row[0]: row[1] for row in self._resuming.rows("SHOW CONFIG")}
        self.keeps_sessions = settings["pool_mode"] == "session"
        """Its clients keep their server until they leave, so a pause would never be complete."""
        self.prepare()

    def prepare(self) -> None:
        """Log in for a `pause`. The session of an earlier one may still wait for its answer."""
        self._pausing = self._console()
        self._pausing.rows("SHOW VERSION")

    def pause(self) -> None:
        """Start no more transactions; returns when all have ended. Raises `SqlError`."""
        with closing(self._pausing) as console:
            console.rows("PAUSE")

    def resume(self) -> None:
        """A pooler that this does not reach ends its pause by itself."""
        with suppress(SqlError):
            self._resuming.rows("RESUME")
