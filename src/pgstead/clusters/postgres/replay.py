"""Keep the members of a cluster that follows replaying while it is promoted.

A query on a standby may hold up replay for `max_standby_streaming_delay`, and nobody could write
meanwhile: a standby confirms commits only once it has replayed the former timeline to its end.
"""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from pgstead.agent.failover.wal_reports import END_READERS
from pgstead.clusters.groups import PatroniScope
from pgstead.clusters.patroni.slots import as_superuser
from pgstead.errors import PgsteadError

LOOKS = 0.5
"""Seconds."""


@contextmanager
def unhindered(scope: PatroniScope) -> Iterator[None]:
    """Meanwhile, end older transactions on a member whenever its replay waits for readers."""
    ended = threading.Event()

    def watch(machine: str) -> None:
        while not ended.is_set():
            with suppress(PgsteadError), as_superuser(scope, scope.members[machine]) as server:
                while not ended.wait(LOOKS):
                    server.rows(END_READERS)
            ended.wait(LOOKS)

    for machine in scope.members:  # a member that is down must not delay the command's end
        threading.Thread(target=watch, args=(machine,), daemon=True).start()
    try:
        yield
    finally:
        ended.set()
