"""End a session whose statement gets nowhere.

A copy may take hours, so a time limit would not do. Neither does statement_timeout end a commit
that waits for a standby, or anything on a frozen server.
"""

from __future__ import annotations

import os
import socket
import threading
import time
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, field
from typing import Any

import psycopg
from psycopg import pq

from pgstead.clusters.source.server import answers
from pgstead.waiting import waiting_for

LOOK_SECONDS, ANSWER_SECONDS = 2.0, 5

STANDBY, ANSWER = "a synchronous standby", "the server to answer"

# The last value moves while a synchronous standby is working off a large transaction.
_WAITS = """
SELECT wait_event = 'SyncRep', (pg_blocking_pids(pid))[1], query_start,
  (SELECT sum(flush_lsn - '0/0') FROM pg_stat_replication
    WHERE sync_state <> 'async' AND pg_current_wal_lsn() - flush_lsn > 16777216)
FROM pg_stat_activity WHERE pid = {pid}"""


@dataclass(slots=True)
class Patience:
    """How many `seconds` a statement may wait for a standby, or for a server that is silent.

    With `work`, all of its time counts. `locks` are the seconds for a lock. `unconfirmed` tells
    that a commit has waited too long.
    """

    seconds: float = 60.0
    locks: float = 900.0
    work: bool = False
    unconfirmed: bool = False


@dataclass(slots=True)
class Watchdog:
    """Looks at a slow statement from a second session, which libpq opens with `beside`.

    `asked` is when the last statement began, and `verdict` why the session was ended. `pid` is the
    session's process, once the server has named it: a proxy may make up the one that libpq has.
    """

    connection: psycopg.Connection[Any]
    beside: Mapping[str, Any] = field(repr=False)
    patience: Patience
    asked: float = field(default_factory=time.monotonic)
    verdict: str = ""
    _done: threading.Event = field(default_factory=threading.Event)
    pid: int = 0

    @contextmanager
    def watching(self) -> Iterator[None]:
        """Keep watch, in a thread."""
        info = self.connection.info
        self.beside = {
            **self.beside,
            "host": info.host,
            "hostaddr": info.hostaddr,
            "port": info.port,
            "connect_timeout": ANSWER_SECONDS,
        }
        threading.Thread(target=self._watch, args=(self._socket(),), daemon=True).start()
        try:
            yield
        finally:
            self._done.set()

    @contextmanager
    def cutting_off(self) -> Iterator[None]:
        """If an error leaves a statement running in another thread, end the session."""
        try:
            yield
        except BaseException:
            if self._is_running():
                with suppress(OSError), self._socket() as own:
                    own.shutdown(socket.SHUT_RDWR)
                with self.connection.lock:  # that thread has it until it has seen the end
                    pass
            raise

    def _socket(self) -> socket.socket:
        return socket.socket(fileno=os.dup(self.connection.fileno()))

    def _is_running(self) -> bool:
        return self.connection.info.transaction_status == pq.TransactionStatus.ACTIVE

    def _watch(self, own: socket.socket) -> None:
        with own:
            while not self._done.wait(LOOK_SECONDS):
                pid = self.pid
                began, first = time.monotonic(), self._obstacle(pid)
                if first and self._lasts(first, pid, began):
                    self.verdict = (
                        f"timed out after {time.monotonic() - began:.0f} s waiting for {first[0]}"
                    )
                    self.patience.unconfirmed |= first[0] == STANDBY
                    # The server would keep its locks. A cancelled commit would report success.
                    if first[0] != ANSWER:
                        self._ask(f"SELECT pg_terminate_backend({pid})")
                    with suppress(OSError):
                        own.shutdown(socket.SHUT_RDWR)
                    return

    def _lasts(self, obstacle: tuple[Any, ...], pid: int, began: float) -> bool:
        what = obstacle[0]
        seconds = self.patience.seconds if what in (STANDBY, ANSWER) else self.patience.locks
        with waiting_for(what, seconds - (time.monotonic() - began)):
            while time.monotonic() - began < seconds:
                if self._done.wait(LOOK_SECONDS) or self._obstacle(pid) != obstacle:
                    return False
        return True

    def _obstacle(self, pid: int) -> tuple[Any, ...] | None:
        """What the statement waits for, and then values that change with any progress."""
        asked = self.asked
        if not self._is_running() or time.monotonic() - asked < LOOK_SECONDS:
            return None
        if self.patience.work:
            return ANSWER, asked
        found = self._ask(_WAITS.format(pid=pid))
        if found is None:
            host = self.beside["hostaddr"] or self.beside["host"]
            return None if answers(host, self.beside["port"], ANSWER_SECONDS) else (ANSWER, asked)
        for commits, blocker, *progress in found:
            if commits:
                return STANDBY, *progress
            if blocker is not None:
                return f"a lock that process {blocker} holds", asked
        return None

    def _ask(self, statement: str) -> list[tuple[Any, ...]] | None:
        brief = Patience(LOOK_SECONDS, work=True)
        with (
            suppress(psycopg.Error),
            closing(psycopg.connect(autocommit=True, **self.beside)) as other,
            Watchdog(other, {}, brief).watching(),
        ):
            return other.execute(statement.encode()).fetchall()
        return None
