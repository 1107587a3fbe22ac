"""A drill's writer and reader on the leader's host, which stay with that server whatever happens.

    local_clients FILE

FILE is JSON: libpq's `options`, the `insert` statement with `%d` for a row's id, and the `first`
id. The clients run until the file is removed or replaced, or nobody reads their output. Each
answer of a primary is a line of JSON: the row or null, when it was sent and answered, the server.
"""

from __future__ import annotations

import itertools
import json
import os
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import suppress

from pgstead.agent.common.files import read_text
from pgstead.agent.daemon.libpq import SqlError, SqlSession

READ_PRIMARY = "SELECT inet_server_addr() WHERE NOT pg_is_in_recovery()"
BETWEEN_STATEMENTS, AFTER_FAILURE, BETWEEN_REPORTS = 0.02, 0.2, 0.1


class ApplicationSession(SqlSession):
    """A session without timeouts, as an application's role."""

    def __init__(self, options: dict[str, str]) -> None:
        self._options, self._handle = options, None


def ask(
    options: dict[str, str], statements: Iterator[tuple[int | None, str]], answers: list[str]
) -> None:
    session = ApplicationSession(options)
    for row, statement in statements:
        said = []
        with suppress(SqlError):
            if session._handle is None:  # noqa: SLF001 - connecting is not part of sending
                session.rows("SELECT")
            sent = time.time()
            said = session.rows(statement)
        if said:
            answers.append(json.dumps([row, sent, time.time(), said[0][0]]))
        time.sleep(BETWEEN_STATEMENTS if said else AFTER_FAILURE)


def stay(path: str) -> None:
    text = read_text(path) or ""
    given = json.loads(text)
    writes = ((row, given["insert"] % row) for row in itertools.count(given["first"]))
    answers: list[str] = []
    for statements in (writes, itertools.repeat((None, READ_PRIMARY))):
        arguments = (given["options"], statements, answers)
        threading.Thread(target=ask, args=arguments, daemon=True).start()
    wanted = True
    while wanted:
        time.sleep(BETWEEN_REPORTS)
        wanted = read_text(path) == text
        count = len(answers)
        try:
            print(*answers[:count], sep="\n", flush=True)
        except BrokenPipeError:  # the drill was killed
            if wanted:
                os.remove(path)
            break
        del answers[:count]
    os._exit(0)  # a client may wait in libpq for ever


if __name__ == "__main__":
    stay(sys.argv[1])
