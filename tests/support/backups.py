"""A stack's backups, as `pgstead backups` lists them, and the moments and rows to restore."""

from __future__ import annotations

import time
from datetime import UTC, datetime
from typing import Any

import psycopg

from pgstead.waiting import wait
from support.stack import Stack

SLOWLY = (1.0, 3.0)
"""The first and the longest pause of a wait that runs a whole command each time, in seconds."""


def catalog(stack: Stack) -> dict[str, Any]:
    """The backups of the stack's only cluster or server."""
    (found,) = stack.json("backups", str(stack.file))
    return dict(found)


def backed_up(stack: Stack) -> None:
    """Wait for the first backup, which the servers take by themselves."""
    wait(
        lambda: bool(stack.json("backups", str(stack.file))[0]["taken"]),
        deadline=180,
        what="the first backup",
        interval=SLOWLY,
    )


def now() -> str:
    """A moment between what was written before and what is written after."""
    time.sleep(0.01)  # commits have times, of which no two may be equal
    moment = datetime.now(UTC).isoformat()
    time.sleep(0.01)
    return moment


def execute(uri: str, *statements: str) -> list[Any]:
    """Commit each statement; gives the first column of the last one's result."""
    with psycopg.connect(uri, autocommit=True) as session:
        for statement in statements:
            cursor = session.execute(statement.encode())
        return [row[0] for row in cursor] if cursor.description else []


def refusal(stack: Stack, *goal: str, code: int = 1) -> str:
    """Why a restore is refused. The server must not have stopped for it."""
    with psycopg.connect(stack.dsn()) as session:
        message = stack.run("restore", str(stack.file), *goal, "--yes", code=code).stderr
        assert session.execute("SELECT 1").fetchone() == (1,)
    return message
