"""Rotate logs: a listener of the supervisor does it when they have grown too long.

Servers have their logs open for appending and do not know about this, so a log is copied and
then emptied. What is written in between is lost, a few lines at most.

The listener acts on a regular event of the supervisor (supervisord.org, event listeners), read
from a pipe: it ends by itself when the supervisor is gone, and the next supervisor starts its
own.
"""

from __future__ import annotations

import shlex
from collections.abc import Callable
from pathlib import Path

from pgstead.platforms.local.places import Places
from pgstead.render import render

NAME = "rotate"
MAX_BYTES = 10 * 1024 * 1024
KEPT = 3
"""How many older logs are kept: `etcd.log.1` is the newest of them."""

BEAT = "TICK_5"
"""The supervisor sends this event every five seconds."""


def listener(value: Callable[[str | Path], str]) -> str:
    """The listener's part of the supervisor's configuration; `value` quotes a value for it."""
    return f"""\
[eventlistener:{NAME}]
command = /bin/sh {value(NAME)}
events = {BEAT}
autorestart = true
startretries = 1000000000
stdout_logfile = NONE
stderr_logfile = NONE
"""


def script(places: Places, max_bytes: int = MAX_BYTES) -> str:
    """The listener: it reads one event per line on standard input, and answers each.

    A copy gets its final name only when it is complete; if there is no room for it, the log
    stays.
    """
    older = " ".join(str(number) for number in range(KEPT - 1, 0, -1))
    machines = shlex.quote(str(places.machines))
    return render(
        "pgstead.agent", "logs/rotate.sh.j2", machines=machines, older=older, max_bytes=max_bytes
    )
