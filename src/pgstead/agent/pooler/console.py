"""What PgBouncer's console says of its pools, and of former processes that still have clients."""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from pgstead.agent.common.sql import quote_ident

Rows = Sequence[Mapping[str, str]]

PASSWORD_CHECK = "pgstead_password_check"  # noqa: S105 - a name
"""PgBouncer's name for the database in which it looks up passwords."""

REPORT = "syslog_ident"
"""The setting into which `supervisor.py` writes `Former`. It has no effect without `syslog`."""

_LONGEST_ARGUMENT = 63


class Former(NamedTuple):
    """All of them together. `running` is false once they are paused, and no transaction is left."""

    clients: int = 0
    connections: int = 0
    waits: int = 0
    running: bool = False


def former_processes(settings: Mapping[str, str]) -> Former:
    """From the newest one's SHOW CONFIG."""
    report = settings.get(REPORT, "")
    return Former(*json.loads(report)) if report.startswith("[") else Former()


def argument(database: str) -> str | None:
    """Its name in a command; None if that is too long for the console, which counts the quotes."""
    word = database if re.fullmatch(r"\w+", database, re.ASCII) else quote_ident(database)
    return word if len(word.encode()) <= _LONGEST_ARGUMENT else None


def is_logging_in(rows: Iterable[Mapping[str, str]]) -> bool:
    """From SHOW POOLS: whether a login to the server is under way.

    A reload or a pause would end it. PgBouncer takes that for a server that is down, and refuses
    transactions until the next login has succeeded.
    """
    return any(row["sv_login"] != "0" for row in rows)


def count_pools(rows: Iterable[Mapping[str, str]]) -> tuple[int, int, int]:
    """From SHOW POOLS: the clients, the connections to the server, and the longest wait."""
    found = [row for row in rows if row["database"] != "pgbouncer"]

    def total(prefix: str) -> int:
        states = [f"{prefix}_{state}" for state in ("active", "waiting", "idle", "used")]
        return sum(int(row.get(state, 0)) for row in found for state in states)

    return total("cl"), total("sv"), max((int(row["maxwait"]) for row in found), default=0)
