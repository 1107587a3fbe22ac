"""The task `writes`: notes when this machine's server stops taking writes, and when it begins.

It watches the server's files, since each standing session would be missing for applications.
"""

from __future__ import annotations

import math
import os
import time
from collections.abc import Mapping
from contextlib import closing, suppress
from typing import Any

from pgstead.agent.common.pgdata import is_running, read_postmaster
from pgstead.agent.common.wait import wait_until
from pgstead.agent.daemon.libpq import SqlError
from pgstead.agent.daemon.tasks import Agent, task
from pgstead.agent.daemon.timed_session import TimedSession
from pgstead.agent.timeline.records import SERVER

STOPPED, CRASH, WRITABLE, WAITING = "stopped", "crashed", "writable", "waiting"
"""The outcomes of its events. A primary is `WAITING` if no standby confirms its commits."""

STANDBY_SECONDS = 10.0
"""For a standby to follow a new primary."""

_WATCH_SECONDS = 0.25

_AGAIN_SECONDS = 3.0
"""Between two questions to a primary that is `WAITING`."""

_CONFIRMS_COMMITS = """
SELECT WHERE NOT pg_is_in_recovery() AND (current_setting('synchronous_standby_names') = ''
  OR EXISTS (SELECT FROM pg_stat_replication WHERE sync_state IN ('sync', 'quorum')))"""


@task("writes")
def run_writes(agent: Agent, _settings: Mapping[str, Any]) -> None:
    data = agent.member.data
    primary = _primary(data)
    ask_at = math.inf
    while True:
        agent.pause(_WATCH_SECONDS)
        before = primary
        primary = _primary(data)
        if before and primary != before:
            stopped_at = time.time() - _WATCH_SECONDS / 2
            postmaster = read_postmaster(data)
            # Only a server that was killed leaves its file as it was.
            outcome = CRASH if (postmaster.pid, postmaster.status) == (before, "ready") else STOPPED
            text = f"PostgreSQL {outcome}"
            agent.event("seen", text, topic=SERVER, outcome=outcome, began=stopped_at)
        is_new = primary != before
        if primary and (is_new or time.monotonic() >= ask_at):
            is_writable = _note_start(agent, is_new=is_new)
            ask_at = math.inf if is_writable else time.monotonic() + _AGAIN_SECONDS


def _primary(data: str) -> str:
    """The process id of the server, if it takes connections and is not in recovery."""
    postmaster = read_postmaster(data)
    if postmaster.status != "ready":
        return ""
    recovers = any(os.path.exists(f"{data}/{name}.signal") for name in ("standby", "recovery"))
    return postmaster.pid if is_running(data) and not recovers else ""


def _note_start(agent: Agent, *, is_new: bool) -> bool:
    """Gives whether the primary confirms commits."""
    promoted = time.time()
    with closing(TimedSession(agent.member, crowded=True)) as session:

        def confirms_commits() -> bool:
            with suppress(SqlError):
                return bool(session.rows(_CONFIRMS_COMMITS))
            return False

        is_writable = (
            wait_until(confirms_commits, STANDBY_SECONDS) if is_new else confirms_commits()
        )
    if is_writable:
        agent.event("seen", "PostgreSQL began to take writes", topic=SERVER, outcome=WRITABLE)
    elif is_new:
        text = "PostgreSQL started as the primary, and was not yet seen to confirm commits"
        agent.event("seen", text, topic=SERVER, outcome=WAITING, began=promoted)
    return is_writable
