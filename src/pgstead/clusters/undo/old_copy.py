"""An open copy of earlier data, and the way from there to the leader.

pgstead has a session in each. Rows go from the copy's machine to the leader's port, which members
can always reach, and never through this computer.
"""

from __future__ import annotations

import shlex
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass

from pgstead.agent.backups.held_commit import HELD
from pgstead.agent.common.progress import Amount
from pgstead.agent.common.sql import conninfo
from pgstead.agent.postgres.pgoptions import pgoptions
from pgstead.clusters.imports.sides import SESSIONS_WORK, Database, ServerError, Side, literal
from pgstead.errors import NotReady
from pgstead.platforms.base import Platform
from pgstead.reach import work

COPY, LEADER = "the copy", "the leader"

APPLICATION = "pgstead_undo"

UNSEEN = "-c session_replication_role=replica -c session_preload_libraries="
"""Options of a session that fires no login trigger, and loads no library of a database's."""

_PROGRAM_FAILED = "38000"

_FOLDER = "base/pgsql_tmp"
"""Backups leave it out, and PostgreSQL empties it when it starts."""

_PREFIX = "pgsql_tmp.undo."

_RECEIVE = f"""mkdir -p {_FOLDER} && find {_FOLDER} -name '{_PREFIX}*' -mmin +60 -delete &&
cat > {{file}} || {{{{ rm -f {{file}}; exit 1; }}}}"""

_PREPARED = f"""
SELECT gid FROM pg_prepared_xacts WHERE database = current_database() AND gid <> '{HELD}'"""


@dataclass(frozen=True, slots=True)
class OnMachine:
    """What a program on the copy's machine needs. Paths are that machine's.

    The copy trusts its socket, which is in `folder`; it may write nowhere else. `leader` are
    libpq's parameters for the superuser, whose password is in a file that they name.
    """

    programs: str
    folder: str
    port: int
    role: str
    leader: Mapping[str, str]


@dataclass(frozen=True, slots=True)
class OldCopy:
    """`side` is the copy, which takes writes and is thrown away. It runs on `machine`."""

    side: Side
    leader: Side
    on_machine: OnMachine
    platform: Platform
    machine: str
    standbys: tuple[Side, ...] = ()

    @contextmanager
    def database(self, name: str) -> Iterator[Database]:
        """A session in the copy, where nobody else would free prepared transactions' locks."""
        with self.side.database(name) as old:
            for prepared in old.column(_PREPARED):
                old.rows(f"ROLLBACK PREPARED {literal(prepared)}")
            yield old

    def patiently[T](
        self, what: str, call: Callable[[], T], shown: Callable[[], Iterable[Amount]] = tuple
    ) -> T:
        """Wait for a program on the copy's machine. Raises `NotReady` once neither side works."""
        seconds: dict[tuple[str, int], int] = {}

        def progress() -> Iterator[Amount]:
            yield from shown()
            own = f" AND application_name = '{self.leader.application}'"
            for side, asked in ((self.side, SESSIONS_WORK), (self.leader, SESSIONS_WORK + own)):
                with side.database("postgres") as server:
                    seconds.update(((side.title, pid), used) for pid, used in server.rows(asked))
            yield Amount("processor", sum(seconds.values()), is_shown=False)

        try:
            return work.call_patiently(call, progress, what=what, patience=work.PATIENCE)
        except NotReady as error:
            hint = f"nothing was changed; look for a program or a disk that hangs on {self.machine}"
            raise NotReady(error.message, hint=f"{hint} or the leader, and run it again") from None

    def send(self, old: Database, query: str, live: Database, into: str) -> None:
        """Add the rows of a query in the copy to a table of a session in the leader.

        Both must have the same types. The leader needs room for these rows thrice.
        """
        asked = f"SELECT count(*) FROM pg_attribute WHERE attrelid = {literal(into)}::regclass"
        width = live.value(f"{asked} AND attnum > 0 AND NOT attisdropped")
        file = f"{_FOLDER}/{_PREFIX}{live.pid}"
        # Only a table can take what a client sends, and no other session sees a temporary one.
        statements = (
            f"CREATE TEMP TABLE passing ({', '.join(f'c{at} bytea' for at in range(width))})",
            "COPY passing FROM STDIN (FORMAT binary)",
            f"COPY passing TO PROGRAM {literal(_RECEIVE.format(file=file))} (FORMAT binary)",
        )
        login = conninfo(
            **self.on_machine.leader,
            dbname="postgres",
            application_name=self.leader.application,
            options=f"{pgoptions(live.major, synchronous_commit='local')} {UNSEEN}",
        )
        words = ["-Xqw", "-vON_ERROR_STOP=1", f"-d{login}", *(f"-c{one}" for one in statements)]

        def keep_alive() -> Iterable[Amount]:
            """The leader ends a transaction that is idle for long."""
            live.rows("SELECT")
            return ()

        self._pipe(old, query, self._command("psql", *words), "the rows to be sent", keep_alive)
        live.rows(f"COPY {into} FROM PROGRAM 'exec < {file} && rm {file} && cat' (FORMAT binary)")

    def output(self, old: Database, program: str, *words: str) -> bytes:
        """What one of PostgreSQL's programs prints, which may be 1 GB at most.

        It runs in the copy's `folder`, and by default connects to the session's database.
        """
        own = {
            "PGHOST": "/proc/self/cwd",  # a socket's path has 107 bytes at most
            "PGPORT": str(self.on_machine.port),
            "PGUSER": self.on_machine.role,
            "PGDATABASE": old.connection.info.dbname,
            "PGOPTIONS": f"{pgoptions(old.major)} {UNSEEN}",
        }
        settings = " ".join(f"{name}={shlex.quote(value)}" for name, value in own.items())
        command = f"{settings} {self._command(program, *words)}"
        self._pipe(old, "", command, f"{program} on {self.machine}")
        return self._read(old, "output")

    def _command(self, program: str, *words: str) -> str:
        return shlex.join([f"{self.on_machine.programs}/{program}", *words])

    def _pipe(
        self,
        old: Database,
        query: str,
        command: str,
        what: str,
        shown: Callable[[], Iterable[Amount]] = tuple,
    ) -> None:
        """A failed program's input is read to its end, so that the error is the program's own."""
        script = (
            f"cd {shlex.quote(self.on_machine.folder)} && LC_ALL=C {command} > output 2> errors"
            " || { cat > /dev/null; exit 1; }"
        )
        rows, form = (query, "binary") if query else ("SELECT WHERE false", "text")
        statement = f"COPY ({rows}) TO PROGRAM {literal(script)} (FORMAT {form})"
        try:
            with old.transaction(), old.watchdog.cutting_off():
                self.patiently(what, lambda: old.rows(statement), shown)
        except ServerError as error:
            if error.code != _PROGRAM_FAILED:
                raise
            said = self._read(old, "errors").decode(errors="replace").strip().partition("\n")[0]
            raise ServerError(f"{self.machine}: {said or 'a program was ended'}") from None

    def _read(self, old: Database, name: str) -> bytes:
        file = literal(f"{self.on_machine.folder}/{name}")
        return bytes(old.value(f"SELECT pg_read_binary_file({file})"))
