"""Clients that never repeat a transaction, and what they notice of planned work.

    with strict_clients(pooled=stack.dsn("--pooled"), balanced=stack.dsn()) as clients:
        stack.run("switchover", "--yes")
    assert clients.pooled_errors == []
    assert clients.seen["writer"].reconnects == 1

| kind     | through    | behaviour                                                      |
| -------- | ---------- | -------------------------------------------------------------- |
| pgbench  | `pooled`   | two clients with explicit transactions; each ends at an error  |
| pool     | `pooled`   | psycopg's pool of four, which does not check its connections   |
| newcomer | `pooled`   | a new connection for each row                                  |
| idle     | `pooled`   | four that write once before the work, and once when they wake  |
| writer   | `balanced` | keeps its connection, and opens another after an error         |
| reader   | `read`     | four of the same kind, which only read                         |
"""

from __future__ import annotations

import logging
import os
import signal
import subprocess
import threading
import time
import uuid
from collections import Counter
from collections.abc import Callable, Collection, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from dataclasses import dataclass, field
from functools import partial
from itertools import count, pairwise
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import psycopg
from psycopg.conninfo import conninfo_to_dict, make_conninfo
from psycopg_pool import ConnectionPool

from pgstead.waiting import wait
from support.stack import Stack

POOLED = ("pgbench", "pool", "newcomer", "idle")
KINDS = (*POOLED, "writer", "reader")

DEADLINE = 120.0
"""Seconds for every client to get an answer, before the work and after it."""

REST = 0.02
"""Seconds between two transactions of a busy client. Every measured pause includes them."""

logging.getLogger("psycopg.pool").setLevel(logging.ERROR)

Session = Callable[[], AbstractContextManager[psycopg.Connection[Any]]]


@dataclass(frozen=True)
class Seen:
    """What the clients of one kind noticed.

    `errors` are failed transactions, and `refusals` failed attempts to connect. `reconnects` counts
    how often a client went on after either. `longest_pause` is the longest time in seconds between
    two answers to one client.
    """

    confirmed: int
    errors: tuple[str, ...]
    refusals: tuple[str, ...]
    reconnects: int
    longest_pause: float


@dataclass
class _Log:
    """Of one client. `confirmed` has the time of each answer, by the number of its row."""

    kind: str
    name: str
    confirmed: dict[int, float] = field(default_factory=dict)
    errors: list[str] = field(default_factory=list)
    refusals: list[str] = field(default_factory=list)

    @property
    def pauses(self) -> list[float]:
        return [] if self.kind == "idle" else [b - a for a, b in pairwise(self.confirmed.values())]

    @property
    def reconnects(self) -> int:
        return sum(b - a > 1 for a, b in pairwise(self.confirmed))


@dataclass
class Clients:
    """The running clients. `seen` is filled, by kind, when they have ended."""

    table: str
    seen: dict[str, Seen] = field(default_factory=dict)
    _logs: list[_Log] = field(default_factory=list)
    _threads: list[threading.Thread] = field(default_factory=list)
    _awake: threading.Event = field(default_factory=threading.Event)
    _ending: threading.Event = field(default_factory=threading.Event)

    @property
    def pooled_errors(self) -> list[str]:
        """Every failed transaction and connection behind the pooler, as `KIND: message`."""
        pooled = {kind: seen for kind, seen in self.seen.items() if kind in POOLED}
        assert pooled, "no pooled client has ended"
        return [
            f"{kind}: {message}"
            for kind, seen in pooled.items()
            for message in (*seen.errors, *seen.refusals)
        ]

    @property
    def pooled_pause(self) -> float:
        """The longest pause of the busy clients behind the pooler."""
        return max(self.seen[kind].longest_pause for kind in self.seen.keys() & {"pgbench", "pool"})

    def wake(self) -> None:
        """Have the idle clients write now. Otherwise they do at the end."""
        self._awake.set()

    def _log(self, kind: str) -> _Log:
        self._logs.append(_Log(kind, f"{kind}-{len(self._logs)}"))
        return self._logs[-1]

    def _start(self, kind: str, session: Session, rest: float) -> None:
        arguments = (self._log(kind), session, rest)
        self._threads.append(threading.Thread(target=self._run, args=arguments, daemon=True))
        self._threads[-1].start()

    def _run(self, log: _Log, session: Session, rest: float) -> None:
        insert = f"INSERT INTO {self.table} VALUES (%s, %s::bigint)"
        statement = "SELECT %s::text, %s::bigint" if log.kind == "reader" else insert
        for row in count():
            failures = log.refusals
            try:
                with session() as connection:
                    failures = log.errors
                    connection.execute(statement, [log.name, row])
                    log.confirmed[row] = time.time()
            except psycopg.Error as error:
                failures.append(" ".join(str(error).split()))
            if log.kind == "idle" and len(log.confirmed) == 1 and not self._awake.is_set():
                self._awake.wait()
            elif self._ending.wait(rest) or (log.kind == "idle" and len(log.confirmed) > 1):
                return

    def await_answers(self) -> None:
        """Until each client of this process has an answer to what it sends from now on."""
        logs = [log for log in self._logs if log.kind != "pgbench"]
        idle = 1 + self._awake.is_set()
        wanted = [(log, idle if log.kind == "idle" else len(log.confirmed) + 2) for log in logs]

        def waiting() -> list[str]:
            late = [log for log, answers in wanted if len(log.confirmed) < answers]
            return [f"{log.name} {log.errors[-1:]} {log.refusals[-1:]}" for log in late]

        wait(
            lambda: not waiting(),
            deadline=DEADLINE,
            what="every client to get an answer",
            error=lambda: "\n".join(waiting()),
            interval=(0.05, 0.1),
        )

    def _end(self) -> None:
        self._ending.set()
        self._awake.set()
        for thread in self._threads:
            thread.join(5)

    def _sum_up(self) -> None:
        for kind in dict.fromkeys(log.kind for log in self._logs):
            logs = [log for log in self._logs if log.kind == kind]
            self.seen[kind] = Seen(
                sum(len(log.confirmed) for log in logs),
                tuple(error for log in logs for error in log.errors),
                tuple(refusal for log in logs for refusal in log.refusals),
                sum(log.reconnects for log in logs),
                max((pause for log in logs for pause in log.pauses), default=0.0),
            )


@contextmanager
def strict_clients(
    *,
    pooled: str = "",
    balanced: str = "",
    read: str = "",
    kinds: Collection[str] = KINDS,
    prepared: bool = True,
    renew: float = 3600,
) -> Iterator[Clients]:
    """Those of `kinds` that have a connection string, at work while the block runs.

    At its end each has to get an answer again, and every confirmed row has to be there. Their role
    must be allowed to create a schema. PgBouncer 1.18 needs `prepared=False` in transaction mode.
    The pool replaces a connection after `renew` seconds.
    """
    ask = partial(_ask, balanced or pooled)
    schema = f"clients_{uuid.uuid4().hex[:8]}"
    clients = Clients(f"{schema}.writes")
    options: dict[str, Any] = {"autocommit": True, "prepare_threshold": 0 if prepared else None}
    with ExitStack() as running:
        ask(f"CREATE SCHEMA {schema} CREATE TABLE writes (client text, n bigint)")
        pgbench = []
        if pooled and "pgbench" in kinds:
            pgbench = running.enter_context(_pgbench(clients, pooled, prepared=prepared))
        if pooled and "pool" in kinds:
            pool = ConnectionPool(pooled, kwargs=options, max_lifetime=renew, open=False)
            running.enter_context(pool).wait(DEADLINE)
            clients._start("pool", partial(pool.connection, DEADLINE), REST)
        if pooled and "newcomer" in kinds:
            clients._start("newcomer", partial(psycopg.connect, pooled, **options), 0.2)
        for kind, dsn, number, rest in (
            ("idle", pooled, 4, REST),
            ("writer", balanced, 1, REST),
            ("reader", read, 4, 0.1),
        ):
            for _ in range(number if dsn and kind in kinds else 0):
                clients._start(kind, running.enter_context(_kept(dsn, options)), rest)
        running.callback(clients._end)
        clients.await_answers()
        begun = f"SELECT FROM {clients.table} WHERE n = 1 AND client LIKE 'pgbench%'"
        wait(lambda: len(ask(begun)) == len(pgbench), deadline=DEADLINE, what="pgbench to write")
        yield clients
        clients.wake()
        clients.await_answers()
    clients._sum_up()
    there = Counter(ask(f"SELECT client, n FROM {clients.table}"))
    ask(f"DROP SCHEMA IF EXISTS {schema} CASCADE")
    writers = [log for log in clients._logs if log.kind != "reader"]
    wrong = [(log.name, n) for log in writers for n in log.confirmed if there[log.name, n] != 1]
    assert not wrong, f"confirmed rows are lost, or there twice: {wrong}"


@contextmanager
def unnoticed(stack: Stack) -> Iterator[Clients]:
    """No pooled client may get an error in the block, and the writer reconnects once at most.

    They prepare no statements, so PgBouncer 1.18 will do.
    """
    pooled, balanced = stack.dsn("--pooled"), stack.dsn()
    with strict_clients(pooled=pooled, balanced=balanced, prepared=False) as clients:
        yield clients
    assert not clients.pooled_errors, clients.pooled_errors
    assert clients.seen["writer"].reconnects <= 1, clients.seen["writer"]


@contextmanager
def _kept(dsn: str, options: dict[str, Any]) -> Iterator[Session]:
    """One connection, which is replaced after an error."""
    kept: list[psycopg.Connection[Any]] = []

    @contextmanager
    def session() -> Iterator[psycopg.Connection[Any]]:
        if not kept:
            kept.append(psycopg.connect(dsn, **options))
        try:
            yield kept[0]
        except psycopg.Error:
            kept.pop().close()
            raise

    try:
        yield session
    finally:
        for connection in kept:
            connection.close()


@contextmanager
def _pgbench(clients: Clients, dsn: str, *, prepared: bool) -> Iterator[list[_Log]]:
    """Its clients' logs, which are filled at the end."""
    first = len(clients._logs)
    logs = [clients._log("pgbench") for _ in range(2)]
    script = (
        f"\\sleep {REST * 1000:.0f} ms\n\\set n :n + 1\n\\set who :client_id + {first}\nBEGIN;\n"
        f"INSERT INTO {clients.table} VALUES ('pgbench-' || CAST(:who AS int), :n);\nCOMMIT;\n"
    )
    settings = conninfo_to_dict(dsn)
    password = {"PGPASSWORD": str(settings.pop("password"))} if "password" in settings else {}
    mode = "prepared" if prepared else "simple"
    argv = ["pgbench", "-nl", "-c2", "-T86400", "-Dn=0", "-M", mode, "-fscript"]
    with TemporaryDirectory(prefix="pgstead-") as name:
        folder = Path(name)
        (folder / "script").write_text(script)
        with subprocess.Popen(
            [*argv, make_conninfo(**settings)],
            cwd=folder,
            env=os.environ | password,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.PIPE,
            text=True,
        ) as process:
            try:
                yield logs
                process.send_signal(signal.SIGALRM)  # as when its time is up
                said = process.communicate(timeout=DEADLINE)[1]
            finally:
                process.kill()
        if process.returncode:
            aborted = [each for each in said.split("pgbench: error: ") if each.startswith("client")]
            logs[0].errors += [" ".join(each.split()) for each in aborted or [said]]
        for line in "".join(file.read_text() for file in folder.glob("pgbench_log*")).splitlines():
            client, *_, seconds, microseconds = line.split()
            confirmed = logs[int(client)].confirmed
            confirmed[len(confirmed) + 1] = int(seconds) + int(microseconds) / 1e6


def _ask(dsn: str, statement: str) -> list[tuple[Any, ...]]:
    """The rows of a statement, once there is a connection."""
    errors: list[str] = []

    def connect() -> psycopg.Connection[Any] | None:
        try:
            return psycopg.connect(dsn, autocommit=True)
        except psycopg.OperationalError as error:
            errors[:] = [str(error)]
            return None

    with wait(connect, deadline=DEADLINE, what="a connection", error=lambda: errors[0]) as session:
        cursor = session.execute(statement)
        return cursor.fetchall() if cursor.description is not None else []
