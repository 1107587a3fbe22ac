"""A stack's backups, as `pgstead backups` lists them."""

from __future__ import annotations

from typing import Any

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
