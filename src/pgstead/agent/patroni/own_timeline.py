"""Keeps health checks from using up a standby's WAL senders. For Patroni's process.

Without a leader, Patroni opens a replication connection for each request to its API, only to learn
its timeline. The promotion guard needs a WAL sender on each member at that very time.
"""

from __future__ import annotations

import threading
from typing import Any

from pgstead.agent.patroni.wrapping import patroni_module, wrapping


def share_timeline_queries() -> None:
    asking, answers = threading.Lock(), 0

    @wrapping(patroni_module("postgresql").Postgresql)
    def replica_cached_timeline(ask: Any, server: Any, *arguments: Any) -> Any:
        nonlocal answers
        before = answers
        if not asking.acquire(timeout=3):  # Patroni's loop must not hang with a request
            return None
        try:
            if answers == before:
                ask(server, *arguments)
                answers += 1
            return server._cached_replica_timeline  # noqa: SLF001
        finally:
            asking.release()
