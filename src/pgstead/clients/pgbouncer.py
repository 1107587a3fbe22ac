"""PgBouncer's console: how many clients it has, how long they wait, and pausing them."""

from __future__ import annotations

import selectors
import time
from collections.abc import Collection, Iterator, Mapping
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any

from pgstead import debug_log
from pgstead.agent.common.units import counted
from pgstead.agent.pooler.console import count_pools, former_processes
from pgstead.clients.postgres import Login, verified
from pgstead.deadline import stretch
from pgstead.errors import ClientError, NotReady
from pgstead.pem_files import pem_file
from pgstead.waiting import wait

if TYPE_CHECKING:
    import psycopg

CONSOLE = "pgbouncer"
SECONDS = 3


@dataclass(frozen=True, slots=True)
class Pools:
    """All pools together: clients, connections to the server, and the longest wait in seconds.

    `each` are the rows of SHOW POOLS, and `most` is how many clients the pooler takes. `former` of
    the clients are served by processes that a newer one has replaced; `each` lacks those.
    """

    clients: int
    connections: int
    waits: float
    each: tuple[Mapping[str, str], ...] = ()
    most: int = 0
    former: int = 0

    def __str__(self) -> str:
        """E.g. `40 pooled clients on 5 connections`."""
        clients = counted(self.clients, "pooled client")
        found = f"{clients} on {counted(self.connections, 'connection')}"
        found += f" ({self.former} of the clients on a former process)" if self.former else ""
        return f"{found}, the longest waits for {self.waits:.0f} s" if self.waits >= 1 else found


class Busy(ClientError):
    """A command has not ended in time."""


class Console:
    """A connection to the console. No command waits for its answer without a limit."""

    def __init__(self, connection: psycopg.Connection[Any], login: Login) -> None:
        self._connection, self._login = connection.pgconn, login

    def pause(self, seconds: float) -> None:
        """Start no more transactions, and wait for those that run.

        Raises `Busy` if they take longer than `seconds`; the pooler is paused all the same.
        Clients in session mode keep their server until they leave, so they are not waited for.
        """
        settings, ends = self.settings(), time.monotonic() + seconds
        if settings["pool_mode"] == "session":
            with suppress(Busy):
                self.ask("PAUSE", 0.1)
        else:
            self.ask("PAUSE", seconds)
        if former_processes(settings).running:
            try:
                wait(
                    lambda: not former_processes(self.settings()).running,
                    deadline=max(ends - time.monotonic(), 0.0),
                    what="the transactions of former processes",
                    interval=(0.005, 0.05),
                )
            except NotReady as error:
                raise Busy(f"{self._login}: {error.message}") from None

    def settings(self) -> dict[str, str]:
        """The settings that it runs with."""
        return {row["key"]: row["value"] for row in self.ask("SHOW CONFIG")}

    def clients_of(self, roles: Collection[str]) -> list[tuple[str, str | None]]:
        """The role and the id of each of their clients. Before PgBouncer 1.24, there is no id."""
        rows = (row for row in self.ask("SHOW CLIENTS") if row["database"] != CONSOLE)
        return [(row["user"], row.get("id")) for row in rows if row["user"] in roles]

    def disconnect(self, roles: Collection[str]) -> int:
        """Disconnect those of their clients that have an id; gives how many."""
        due = {number for _, number in self.clients_of(roles) if number}
        for number in due:
            with suppress(ClientError):  # it may have left
                self.ask(f"KILL_CLIENT {int(number)}")
        if due and not due.isdisjoint(number for _, number in self.clients_of(roles)):
            raise ClientError(f"{self._login}: PgBouncer has not disconnected its clients")
        return len(due)

    def resume(self) -> None:
        """Let clients go on. Raises `ClientError` if it was not paused."""
        self.ask("RESUME")

    def ask(self, command: str, seconds: float = SECONDS) -> list[dict[str, str]]:
        """The rows of a command. Raises `ClientError`."""
        with debug_log.call(f"pooler {self._login}: {command}"):
            return self._rows(command, seconds)

    def _rows(self, command: str, seconds: float) -> list[dict[str, str]]:
        import psycopg  # noqa: PLC0415 - heavy, and loaded by now

        connection = self._connection
        try:
            connection.send_query(command.encode())  # the console knows the simple protocol only
            result, *_ = iter(lambda: self._result(seconds * stretch()), None)
        except psycopg.Error as error:
            raise ClientError(f"{self._login}: {str(error).splitlines()[0]}") from None
        if result.error_message:
            raise ClientError(f"{self._login}: {_text(result.error_message).strip()}")
        columns = range(result.nfields)
        return [
            {_text(result.fname(at)): _text(result.get_value(row, at)) for at in columns}
            for row in range(result.ntuples)
        ]

    def _result(self, seconds: float) -> psycopg.pq.abc.PGresult | None:
        with selectors.DefaultSelector() as selector:
            selector.register(self._connection.socket, selectors.EVENT_READ)
            while self._connection.is_busy():
                if not selector.select(seconds):
                    raise Busy(f"{self._login}: no answer within {seconds:g} s")
                self._connection.consume_input()
        return self._connection.get_result()


def _text(value: bytes | None) -> str:
    return (value or b"").decode(errors="replace")


@contextmanager
def console(login: Login) -> Iterator[Console]:
    """The console, for the length of a `with`. Raises `ClientError` if it does not answer."""
    import psycopg  # noqa: PLC0415 - heavy: a tenth of a second

    with debug_log.call(f"pooler {login}: log in"), pem_file(login.ca) as ca:
        try:
            connection = psycopg.connect(**verified(replace(login, database=CONSOLE), ca, SECONDS))
        except psycopg.Error as error:
            raise ClientError(f"{login}: {str(error).splitlines()[0]}") from None
    with closing(connection):
        yield Console(connection, login)


def pools(login: Login) -> Pools:
    """What the pooler says of its pools. Raises `ClientError` if it does not answer."""
    with console(login) as opened:
        rows, settings = opened.ask("SHOW POOLS"), opened.settings()
    clients, connections, waits = count_pools(rows)
    former = former_processes(settings)
    return Pools(
        clients + former.clients,
        connections + former.connections,
        float(max(waits, former.waits)),
        tuple(row for row in rows if row["database"] != CONSOLE),
        int(settings["max_client_conn"]),
        former.clients,
    )
