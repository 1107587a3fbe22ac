"""The clients of a round: four writers, a reader, and one that watches each member.

Each client has a thread of its own, so that no client's wait delays another.
"""

from __future__ import annotations

import itertools
import threading
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace

from pgstead.drills.ledger import Attempt, Log, Work
from pgstead.drills.table import TABLE
from pgstead.drills.wire import CalledOff, Failed, Patience, Wire, connect

STEADY_GAP = 0.5
"""A client is not steady after so many seconds without an acknowledgement."""

RETRY = 0.05
"""Seconds between two attempts to connect."""

INSERT = f"INSERT INTO {TABLE} VALUES (%d) RETURNING inet_server_addr()"  # noqa: S608 - a constant
READ = f"SELECT count(*) FROM (SELECT FROM {TABLE} LIMIT 1) AS seen"  # noqa: S608 - a constant
WATCH = (
    "SELECT CASE WHEN NOT pg_is_in_recovery()"
    " THEN left(pg_walfile_name(pg_current_wal_lsn()), 8) END"
)
"""The timeline, in eight hexadecimal digits, of a server that takes writes (manual, 9.28.3)."""

GRACE = 5.0
"""At the end, clients wait so many seconds for the answer to their last statement."""


@dataclass(frozen=True, slots=True)
class Style:
    """How a client behaves.

    It `reconnects` for each statement, or keeps its connection until that breaks. `timeout` is for
    answers and `connect_timeout` for connections, in seconds; None waits for ever, as libpq does by
    default. `pause` is the seconds between two statements. `in_order`, it tries its addresses as
    libpq does: from the first one on, each time that it connects.
    """

    name: str
    work: Work
    reconnects: bool = False
    timeout: float | None = None
    connect_timeout: float | None = None
    pause: float = 0.01
    in_order: bool = False


class Client:
    """A client with its own thread; `addresses` are libpq URIs, tried one after another.

    `aliases` replace what the server says, where other clients know it by another address.
    """

    def __init__(
        self,
        style: Style,
        addresses: Sequence[str],
        rows: Iterator[int],
        *,
        name: str = "",
        aliases: Mapping[str, str] | None = None,
    ) -> None:
        self.style = style
        self.name = name or style.name
        self._listed = addresses
        self._addresses = itertools.cycle(addresses)
        self._rows = rows
        self._aliases = aliases or {}
        self._ending = threading.Event()
        self._over = threading.Event()
        self._attempts: list[Attempt] = []
        self._streak = _Streak()
        self._thread = threading.Thread(target=self._run, name=f"drill-{self.name}", daemon=True)

    def start(self) -> None:
        self._thread.start()

    def end(self) -> None:
        """Send nothing more; an answer may still arrive."""
        self._ending.set()

    def join(self, grace: float = GRACE) -> None:
        """Wait for the last answer, `grace` seconds at most."""
        self._thread.join(grace)
        self._over.set()
        self._thread.join()

    def forget(self) -> None:
        """Have `steady` count from now."""
        self._streak.begin()

    def steady(self) -> float:
        """For how many seconds, until now, all went well without a long gap."""
        return self._streak.seconds()

    def log(self) -> Log:
        """What it tried so far."""
        return Log(self.name, self.style.work, tuple(self._attempts))

    def _run(self) -> None:
        wire: Wire | None = None
        while not self._ending.is_set():
            wire = self._attempt(wire)
            self._ending.wait(self.style.pause if wire or self.style.reconnects else RETRY)
        if wire:
            wire.close()

    def _attempt(self, wire: Wire | None) -> Wire | None:
        """Try one statement; returns the connection if it can be used again."""
        sent, row, keep = time.monotonic(), None, not self.style.reconnects
        try:
            wire = wire or self._connect()
            row, statement = self._statement()
            sent = time.monotonic()
            self._note(row, sent, said=wire.rows(statement)[0][0] or "")
        except (Failed, CalledOff) as error:
            keep = False
            if row is not None or isinstance(error, Failed):
                self._note(row, sent, error=error.message)
        if wire and not keep:
            wire.close()
        return wire if keep else None

    def _connect(self) -> Wire:
        """Raises `CalledOff` as soon as the clients end, since no row is on its way yet."""
        opening = Patience(self.style.connect_timeout, self._ending.is_set)
        answers = Patience(self.style.timeout, self._over.is_set)
        if not self.style.in_order:
            return connect(next(self._addresses), opening, answers)
        for address in self._listed[:-1]:
            with suppress(Failed):
                return connect(address, opening, answers)
        return connect(self._listed[-1], opening, answers)

    def _statement(self) -> tuple[int | None, str]:
        if self.style.work is Work.WRITE:
            row = next(self._rows)
            return row, INSERT % row
        return None, READ if self.style.work is Work.READ else WATCH

    def _note(self, row: int | None, sent: float, *, said: str = "", error: str = "") -> None:
        attempt = Attempt(row, sent, time.monotonic(), error, self._aliases.get(said, said))
        self._attempts.append(attempt)
        if attempt.acknowledged:
            self._streak.go_on(attempt.ended)


class _Streak:
    """Acknowledgements without a gap longer than `STEADY_GAP`."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self.begin()

    def begin(self) -> None:
        with self._lock:
            self._since = self._last = time.monotonic()

    def go_on(self, now: float) -> None:
        with self._lock:
            if now - self._last > STEADY_GAP:
                self._since = now
            self._last = max(now, self._last)

    def seconds(self) -> float:
        with self._lock:
            late = time.monotonic() - self._last > STEADY_GAP
            return 0.0 if late else self._last - self._since


TIMEOUT = 2.0
"""Seconds, for the clients that have a timeout."""

WRITERS = (
    Style("persistent", Work.WRITE),
    Style("persistent-timeout", Work.WRITE, timeout=TIMEOUT, connect_timeout=TIMEOUT),
    Style("reconnecting", Work.WRITE, reconnects=True, pause=0.05),
    Style(
        "reconnecting-timeout",
        Work.WRITE,
        reconnects=True,
        timeout=TIMEOUT,
        connect_timeout=TIMEOUT,
        pause=0.05,
    ),
)
DIRECT = Style("direct", Work.WRITE, connect_timeout=TIMEOUT, in_order=True)
DIRECT_TIMEOUT = replace(DIRECT, name="direct-timeout", timeout=TIMEOUT)
READER = Style("reader", Work.READ, timeout=TIMEOUT, connect_timeout=TIMEOUT)
WATCHER = Style("", Work.WATCH, timeout=1.0, connect_timeout=1.0, pause=0.05)


@dataclass(frozen=True)
class Load:
    """All clients of a round."""

    clients: Sequence[Client]
    began: float = field(default_factory=time.monotonic)

    def forget(self) -> None:
        """Have `steady` count from now."""
        for client in self.clients:
            client.forget()

    def steady(self, work: Work, seconds: float) -> bool:
        """Whether all clients of this kind have been steady for so many seconds."""
        return all(each.steady() >= seconds for each in self.clients if each.style.work is work)

    def halting(self, work: Work) -> str:
        """Which of them are stuck, and their last errors; empty if none is."""
        halting = (each for each in self.clients if each.style.work is work and not each.steady())
        return "; ".join(f"{each.name}: {_last_error(each.log())}" for each in halting)

    def end(self) -> float:
        """End all clients; returns when all connections are closed.

        Gives the time, by `time.monotonic`, after which nothing more was sent.
        """
        for client in self.clients:
            client.end()
        ended = time.monotonic()
        for client in self.clients:
            client.join(max(ended + GRACE - time.monotonic(), 0.0))
        return ended

    def logs(self) -> tuple[Log, ...]:
        return tuple(client.log() for client in self.clients)


def _last_error(log: Log) -> str:
    return next((each.error for each in reversed(log.attempts) if each.error), "no answer")


@dataclass(frozen=True, slots=True)
class Endpoints:
    """Where clients connect to: libpq URIs of one host each; `members` by machine.

    The `direct` writers join the others. `aliases` give the address at which load balancers reach
    a member, by the one at which these writers do.
    """

    primary: Sequence[str]
    replica: Sequence[str]
    members: dict[str, str]
    direct: Sequence[tuple[Style, Sequence[str]]] = ()
    aliases: Mapping[str, str] = field(default_factory=dict)


def start(endpoints: Endpoints, writers: Sequence[tuple[Style, Sequence[str]]] = ()) -> Load:
    """Start all clients; the reader only if there is a read-only endpoint.

    `writers` replace the usual ones, each with its addresses.
    """
    rows = numbering()
    writers = writers or [(style, endpoints.primary) for style in WRITERS]
    clients = [Client(style, addresses, rows) for style, addresses in writers]
    clients += [Client(*writer, rows, aliases=endpoints.aliases) for writer in endpoints.direct]
    if endpoints.replica:
        clients.append(Client(READER, endpoints.replica, rows))
    clients += [Client(WATCHER, [uri], rows, name=name) for name, uri in endpoints.members.items()]
    load = Load(clients)
    for client in clients:
        client.start()
    return load


def numbering() -> Iterator[int]:
    """1, 2, 3, …: each number only once, in any thread."""
    count, lock = itertools.count(1), threading.Lock()

    def number() -> int:
        with lock:
            return next(count)

    return iter(number, None)
