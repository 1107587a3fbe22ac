"""The agent's task that marks the leader's subscriptions, so that a later failover is noticed."""

from __future__ import annotations

import os
from collections.abc import Mapping
from contextlib import closing
from typing import Any

from pgstead.agent.daemon.libpq import SqlError, SqlSession
from pgstead.agent.daemon.tasks import Agent, task
from pgstead.agent.postgres.subscriptions import NEEDS_MARKS, SET_MARKS


@task("subscriptions")
def run_subscriptions(agent: Agent, _settings: Mapping[str, Any]) -> None:
    """That the server takes no session is told elsewhere."""
    while True:
        agent.pause(30)
        if os.path.exists(f"{agent.member.data}/standby.signal"):
            continue
        needed = False
        try:
            with closing(SqlSession(agent.member)) as session:
                if needed := bool(session.rows(NEEDS_MARKS)):
                    session.rows(SET_MARKS)
        except SqlError as error:
            if needed:
                agent.log(f"cannot mark the subscriptions: {error}")
