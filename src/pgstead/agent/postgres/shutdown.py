"""Keeps subscribers from delaying a shutdown, which waits until each has confirmed all WAL."""

from __future__ import annotations

import os
import re
import signal
from contextlib import suppress
from pathlib import Path

SUBSCRIBER_SECONDS = 1.0
"""One that is slower reads on after the restart, or from the next leader."""

_TITLE = rb": walsender ((?!replicator )|.* START_REPLICATION)"
"""That of a standby's sender has the role `replicator`, and ends with a position."""


def end_subscribers(postmaster: int | str) -> None:
    """By their titles, since a server that stops takes no session."""
    with suppress(OSError):
        for pid in Path(f"/proc/{postmaster}/task/{postmaster}/children").read_text().split():
            with suppress(OSError):
                if re.search(_TITLE, Path(f"/proc/{pid}/cmdline").read_bytes()):
                    os.kill(int(pid), signal.SIGTERM)
