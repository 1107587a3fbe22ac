"""The task `idle-clients`: keeps connections that never begin a login from filling PostgreSQL.

Each has a process for all of `authentication_timeout`, and with about twice `max_connections`
processes the server refuses everybody. A shorter timeout would also fail logins on a slow machine.
"""

from __future__ import annotations

import os
import signal
import time
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from pgstead.agent.common.pgdata import read_postmaster
from pgstead.agent.daemon.tasks import Agent, task

MOST_IDLE, IDLE_SECONDS = 32, 3.0
"""So many may wait for longer than that; the older ones are ended."""


@task("idle-clients")
def run_idle_clients(agent: Agent, _settings: Mapping[str, Any]) -> None:
    clients = IdleClients(agent.member.data)
    while True:
        with suppress(OSError):  # the server is down
            if count := clients.end_surplus(time.monotonic()):
                agent.log(f"closed {count} connections that began no login")
        agent.pause(IDLE_SECONDS)


class IdleClients:
    """Those of the server with that data directory."""

    def __init__(self, data: str) -> None:
        self._data = data
        self._since: dict[str, float] = {}
        self._named: set[str] = set()

    def end_surplus(self, now: float) -> int:
        """Returns how many were ended."""
        self._since = {pid: self._since.get(pid, now) for pid in self._waiting()}
        idle = [pid for pid, since in self._since.items() if now - since >= IDLE_SECONDS]
        surplus = sorted(idle, key=self._since.__getitem__)[:-MOST_IDLE]
        for pid in surplus:
            with suppress(ProcessLookupError):
                os.kill(int(pid), signal.SIGTERM)  # as pg_terminate_backend() does
        return len(surplus)

    def _waiting(self) -> list[str]:
        """A process has the postmaster's title until its client has sent the startup packet."""
        pid = read_postmaster(self._data).pid
        children = set(Path(f"/proc/{pid}/task/{pid}/children").read_text().split())
        self._named &= children
        if len(children) <= MOST_IDLE or not os.path.samefile(self._data, f"/proc/{pid}/cwd"):
            return []
        waiting, title = [], Path(f"/proc/{pid}/cmdline").read_bytes()
        for child in children - self._named:
            with suppress(OSError):  # it has ended
                if Path(f"/proc/{child}/cmdline").read_bytes() != title:
                    self._named.add(child)
                elif ") S " in Path(f"/proc/{child}/stat").read_text():  # not for a processor
                    waiting.append(child)
        return waiting
