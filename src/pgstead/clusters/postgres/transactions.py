"""Names the long transactions that planned work would end, and waits for them."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, suppress
from dataclasses import dataclass
from typing import Any

from pgstead.agent.failover.wal_reports import END_READERS
from pgstead.agent.postgres.transactions import LONG_TRANSACTIONS
from pgstead.clients.postgres import PostgresClient
from pgstead.clusters.client_waits import client_waits
from pgstead.errors import ClientError
from pgstead.parallel import together
from pgstead.waiting import pause, waiting_for

_HOLDING_UP_REPLAY = END_READERS.replace("pg_terminate_backend(reader.pid)", "reader.pid")

_NAMED = 3
"""The oldest ones are named, and the rest is counted."""

Connect = Callable[[], AbstractContextManager[PostgresClient]]


@dataclass(frozen=True, slots=True)
class Awaited:
    """The transactions that are `still_open`, in words, and the `seconds_left` of the limit."""

    still_open: tuple[str, ...]
    seconds_left: float


def wait_for_transactions(servers: Mapping[str, Connect]) -> Awaited:
    """Wait for those older than a second on a primary, and those that hold up a standby's replay.

    `servers` are by name. It returns after `client_waits().transactions` at the latest.
    """
    limit = client_waits().transactions
    deadline = time.monotonic() + limit
    with ExitStack() as closing:

        def reach(connect: Connect) -> PostgresClient | None:
            with suppress(ClientError):
                return closing.enter_context(connect())
            return None

        sessions = {name: one for name, one in together(reach, servers).items() if one}
        found = tuple(_long(sessions))
        with waiting_for("long transactions to end" if found else "", limit) as shown:
            while found and time.monotonic() < deadline:
                more = [f"{len(found) - _NAMED} more"] if found[_NAMED:] else []
                shown.reason = "; ".join([*found[:_NAMED], *more])
                pause(0.1)
                found = tuple(_long(sessions))
    return Awaited(found, max(deadline - time.monotonic(), 0.0))


def _long(sessions: Mapping[str, PostgresClient]) -> Iterator[str]:
    for name, server in sessions.items():
        with suppress(ClientError):
            rows = server.rows(LONG_TRANSACTIONS)
            if rows and server.in_recovery():
                holding = {pid for (pid,) in server.rows(_HOLDING_UP_REPLAY)}
                rows = [row for row in rows if row[0] in holding]
            yield from (_words(name, row) for row in rows)


def _words(server: str, row: Sequence[Any]) -> str:
    pid, role, database, application, state, seconds = row
    program = f" ({application})" if application else ""
    text = f"pid {pid} on {server}, {role} in {database}{program}, {state}, open for {seconds} s"
    return "".join(letter if letter.isprintable() else " " for letter in text)
