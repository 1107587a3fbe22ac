"""Names the long transactions that planned work would end, and waits for them."""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, suppress
from dataclasses import dataclass
from typing import Any

from pgstead.agent.failover.wal_reports import END_READERS
from pgstead.agent.postgres.transactions import transactions_older_than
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
    """The transactions that are `still_open`, in words, and the `seconds_left` of the limit.

    `readers` are those of them that hold up a standby's replay.
    """

    still_open: tuple[str, ...]
    seconds_left: float
    readers: tuple[str, ...] = ()


def wait_for_transactions(servers: Mapping[str, Connect]) -> Awaited:
    """Wait for those that are open now on a primary, or that hold up a standby's replay.

    `servers` are by name. It returns after `client_waits().transactions` at the latest.
    """
    limit = client_waits().transactions
    began = time.monotonic()
    deadline = began + limit
    with ExitStack() as closing:

        def reach(connect: Connect) -> PostgresClient | None:
            with suppress(ClientError):
                return closing.enter_context(connect())
            return None

        sessions = {name: one for name, one in together(reach, servers).items() if one}
        found = _long(sessions, began)
        with waiting_for("long transactions to end" if found else "", limit) as shown:
            shown.is_urgent = True
            while found and time.monotonic() < deadline:
                more = [f"{len(found) - _NAMED} more"] if len(found) > _NAMED else []
                shown.reason = "; ".join([*list(found)[:_NAMED], *more])
                pause(0.1)
                found = _long(sessions, began)
    readers = tuple(words for words, is_reader in found.items() if is_reader)
    return Awaited(tuple(found), max(deadline - time.monotonic(), 0.0), readers)


def _long(sessions: Mapping[str, PostgresClient], since: float) -> dict[str, bool]:
    """Those that were open then, in words, and for each whether it is on a standby."""
    found: dict[str, bool] = {}
    for name, server in sessions.items():
        with suppress(ClientError):
            rows = server.rows(transactions_older_than(time.monotonic() - since))
            if is_standby := bool(rows) and server.in_recovery():
                holding = {pid for (pid,) in server.rows(_HOLDING_UP_REPLAY)}
                rows = [row for row in rows if row[0] in holding]
            found |= {describe_transaction(name, row): is_standby for row in rows}
    return found


def describe_transaction(server: str, row: Sequence[Any]) -> str:
    """A row of `transactions_older_than`, in words."""
    pid, role, database, application, state, seconds, *_ = row
    program = f" ({application})" if application else ""
    text = f"pid {pid} on {server}, {role} in {database}{program}, {state}, open for {seconds} s"
    return "".join(letter if letter.isprintable() else " " for letter in text)
