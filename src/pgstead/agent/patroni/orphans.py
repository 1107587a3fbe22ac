"""The agent's task that ends PostgreSQL's backends whose server was killed.

One that waits for a lock of another that was killed waits for ever, and no server can start on its
data meanwhile ("pre-existing shared memory block is still in use"). Process 1 has adopted them.
"""

from __future__ import annotations

import os
import re
import signal
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from pgstead.agent.daemon.tasks import Agent, task


@task("postgres-orphans")
def run_postgres_orphans(agent: Agent, settings: Mapping[str, Any]) -> None:
    """Each gets two seconds to end by itself. On a `shared` host, there may be others' servers."""
    group = patroni_cgroup(_proc_file("self/cgroup")) if settings["shared"] else b""
    before: set[int] = set()
    while True:
        found = orphaned_backends(1, group)
        for pid in found & before:
            with suppress(ProcessLookupError, PermissionError):
                os.kill(pid, signal.SIGKILL)
                agent.event("done", f"ended PostgreSQL's process {pid}: its server is gone")
        before = found
        agent.pause(2)


def patroni_cgroup(own: bytes) -> bytes:
    """The control group of the Patroni beside an agent that has this /proc/self/cgroup."""
    found = re.search(rb"^[^:\n]*:[^:\n]*:(.*)agent\.service$", own, re.MULTILINE)
    if found is None:
        raise OSError("the agent does not run as a service of systemd")
    return found[1] + b"patroni.service"


def orphaned_backends(parent: int, group: bytes) -> set[int]:
    """The children of that process that have a backend's title and are in that control group."""
    return {
        pid
        for pid in map(int, _proc_file(f"{parent}/task/{parent}/children").split())
        if _proc_file(f"{pid}/cmdline").startswith(b"postgres: ")
        and group in _proc_file(f"{pid}/cgroup")
    }


def _proc_file(name: str) -> bytes:
    with suppress(OSError), open(f"/proc/{name}", "rb", buffering=0) as file:
        return file.read()
    return b""
