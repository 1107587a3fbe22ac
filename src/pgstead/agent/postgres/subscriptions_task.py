"""The agent's task that marks the leader's subscriptions, so that a later failover is noticed."""

from __future__ import annotations

import os
from collections.abc import Mapping
from contextlib import closing
from typing import Any

from pgstead.agent.daemon.libpq import SqlError, SqlSession
from pgstead.agent.daemon.tasks import Agent, task
from pgstead.agent.postgres.subscriptions import MARK_INHERITED, NEEDS_MARKS, SET_MARKS

_MARKS_PAUSE, _STANDBY_PAUSE = 30.0, 1.0
"""Seconds. A subscription that is made within the second after a promotion counts as older."""


@task("subscriptions")
def run_subscriptions(agent: Agent, _settings: Mapping[str, Any]) -> None:
    """A standby watches closely for its promotion: the former leader may not have set a mark."""
    was_standby = False
    while True:
        if os.path.exists(f"{agent.member.data}/standby.signal"):
            was_standby = True
        elif _set_marks(agent, is_promoted=was_standby):
            was_standby = False
        agent.pause(_STANDBY_PAUSE if was_standby else _MARKS_PAUSE)


def _set_marks(agent: Agent, *, is_promoted: bool) -> bool:
    """Whether the server has answered as a primary. That it takes no session is told elsewhere."""
    needed = False
    try:
        with closing(SqlSession(agent.member)) as session:
            if not session.rows("SELECT WHERE NOT pg_is_in_recovery()"):
                return False
            if needed := bool(session.rows(NEEDS_MARKS)):
                if is_promoted:
                    session.rows(MARK_INHERITED)
                session.rows(SET_MARKS)
    except SqlError as error:
        if needed:
            agent.log(f"cannot mark the subscriptions: {error}")
        return needed
    return True
