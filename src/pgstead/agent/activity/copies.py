"""Standbys keep a copy of their leader's samples, which explain most when that leader has died.

A primary shows its last minutes in a file beside its socket, and they read it through its server.
"""

from __future__ import annotations

import json
import os
import sqlite3
import time
from collections.abc import Mapping
from contextlib import closing, suppress
from glob import escape, glob

from pgstead.agent.activity.periods import MINUTE, period_from, records_as_json
from pgstead.agent.activity.store import WEEK, Store, has_room, is_damage, remove_store
from pgstead.agent.common.files import write_durably
from pgstead.agent.common.sql import SOCKET_FOLDER
from pgstead.agent.daemon.libpq import SqlError
from pgstead.agent.daemon.member import LocalMember
from pgstead.agent.daemon.timed_session import ANSWER_SECONDS, TimedSession

COPY_SECONDS = 10.0
"""Between two copies. Each is a login at the leader."""

COPIED_HOURS = 24

_SHOWN_FILE, _SHOWN_MINUTES = ".pgstead-activity", 2

_QUERY = f"""
SET statement_timeout = '{ANSWER_SECONDS}s';
SELECT coalesce(pg_read_file({SOCKET_FOLDER} || '/{_SHOWN_FILE}', 0, 16777216, true), '{{}}')
WHERE NOT pg_is_in_recovery()"""


def copy_of(file: str, machine: str) -> str:
    """The file with another machine's samples, beside the own `file`."""
    return f"{file}.of-{machine}.copy"


class Copier:
    """`peers` are the addresses of the other members, by machine."""

    def __init__(self, member: LocalMember, file: str, peers: Mapping[str, str]) -> None:
        self._member = member
        self._file = file
        self._peers = dict(peers)
        self._leader = ""
        self._open: tuple[str, Store] | None = None

    def round(self) -> None:
        """Raises `NewerFormat`, `OSError`, `ValueError` and `sqlite3.Error`."""
        if not os.path.exists(f"{self._member.data}/standby.signal"):
            self._show()
        elif has_room(self._file):
            self._copy()
        for copy in glob(copy_of(escape(self._file), "*")):
            if time.time() - os.path.getmtime(copy) > WEEK:
                remove_store(copy)

    def _show(self) -> None:
        present = int(time.time()) // MINUTE * MINUTE
        starts = range(present - (_SHOWN_MINUTES - 1) * MINUTE, present + MINUTE, MINUTE)
        if os.path.exists(self._file):
            with closing(Store(self._file, writes=False)) as store:
                minutes = {start: store.minutes(start, start + MINUTE) for start in starts}
            place = f"{self._member.sockets}/{_SHOWN_FILE}"
            write_durably(place, records_as_json(minutes), only_writer=True, sync=False)

    def _copy(self) -> None:
        """A leader that does not answer is no matter of the sampling."""
        for machine in sorted(self._peers, key=lambda machine: machine != self._leader):
            rows = []
            with (
                suppress(SqlError),
                closing(TimedSession(self._member, self._peers[machine])) as link,
            ):
                rows = link.rows(_QUERY)
            if rows:
                self._leader = machine
                self._store(copy_of(self._file, machine), rows[0][0])
                return

    def _store(self, copy: str, shown: str) -> None:
        """The file stays open: closing it would wait for the disk each time."""
        try:
            if self._open is None or self._open[0] != copy or not os.path.exists(copy):
                self.close()
                self._open = copy, Store(copy, writes=True, hours=COPIED_HOURS)
            for start, fields in json.loads(shown).items():
                if (period := period_from(fields)).slots:
                    self._open[1].add(int(start), period, replaces=True)
        except sqlite3.Error as error:
            self.close()
            if is_damage(error):
                remove_store(copy)
            raise

    def close(self) -> None:
        if self._open is not None:
            self._open[1].close()
        self._open = None
