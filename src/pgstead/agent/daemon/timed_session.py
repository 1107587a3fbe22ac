"""A session that gives up on a server which freezes after the login."""

from __future__ import annotations

import socket
import threading
from contextlib import suppress

from pgstead.agent.daemon.libpq import SqlSession, libpq_functions

ANSWER_SECONDS = 5


class TimedSession(SqlSession):
    """A frozen server enforces no `statement_timeout`, and its kernel keeps the connection up."""

    def rows(self, sql: str) -> list[list[str]]:
        if self._handle is None:
            self._open()
        with socket.fromfd(libpq_functions().PQsocket(self._handle), 0, 0) as link:

            def interrupt() -> None:
                with suppress(OSError):  # the server has just ended the connection
                    link.shutdown(socket.SHUT_RDWR)

            deadline = threading.Timer(ANSWER_SECONDS, interrupt)
            deadline.start()
            try:
                return super().rows(sql)
            finally:
                deadline.cancel()
                deadline.join()
