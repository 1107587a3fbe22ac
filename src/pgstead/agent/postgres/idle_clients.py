"""The task `idle-clients`: keeps connections that complete no login from filling PostgreSQL.

Each has a process for all of `authentication_timeout`, and with about twice `max_connections`
processes the server refuses everybody. A shorter timeout would also fail logins on a slow machine.
"""

from __future__ import annotations

import os
import signal
import time
from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Any, NamedTuple

from pgstead.agent.daemon.tasks import Agent, task
from pgstead.agent.postgres.server_processes import ServerProcesses, read_proc


class LoginStage(NamedTuple):
    """At `most` so many may wait in it for longer than `seconds`; the older ones are ended."""

    most: int
    seconds: float


STARTUP, PASSWORD = LoginStage(32, 3.0), LoginStage(8, 9.0)
"""A client that is asked for its password already has one of `max_connections`."""


@task("idle-clients")
def run_idle_clients(agent: Agent, _settings: Mapping[str, Any]) -> None:
    clients = IdleClients(agent.member.data)
    while True:
        if count := clients.end_surplus(time.monotonic()):
            agent.log(f"closed {count} connections that completed no login")
        agent.pause(STARTUP.seconds)


class IdleClients:
    """Those of the server with that data directory."""

    def __init__(self, data: str) -> None:
        self._server = ServerProcesses(data)
        self._since: dict[str, float] = {}
        self._logged_in: set[str] = set()

    def end_surplus(self, now: float) -> int:
        """Returns how many were ended."""
        stages = dict(self._waiting())
        self._since = {pid: self._since.get(pid, now) for pid in stages}
        idle = [pid for pid in stages if now - self._since[pid] >= stages[pid].seconds]
        idle.sort(key=self._since.__getitem__)
        surplus = []
        for stage in (STARTUP, PASSWORD):
            surplus += [pid for pid in idle if stages[pid] == stage][: -stage.most]
        for pid in surplus:
            with suppress(ProcessLookupError):
                os.kill(int(pid), signal.SIGTERM)  # as pg_terminate_backend() does
        return len(surplus)

    def _waiting(self) -> Iterator[tuple[str, LoginStage]]:
        """A process has the postmaster's title until its client has sent the startup packet."""
        children, pid = self._server.children(), self._server.postmaster
        self._logged_in &= children
        for child in children - self._logged_in:
            title = read_proc(f"{child}/cmdline")
            stage = PASSWORD if title.endswith(") authentication") else STARTUP
            if stage == STARTUP and title != read_proc(f"{pid}/cmdline"):
                self._logged_in.add(child)
            elif ") S " in read_proc(f"{child}/stat"):  # it waits, and not for a processor
                yield child, stage
