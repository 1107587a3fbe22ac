"""The agent's task that ends the subscribers of a standalone server while that stops."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from pgstead.agent.common.pgdata import is_running, read_postmaster
from pgstead.agent.daemon.tasks import Agent, task
from pgstead.agent.postgres.shutdown import SUBSCRIBER_SECONDS, end_subscribers


@task("shutdown")
def run_shutdown(agent: Agent, _settings: Mapping[str, Any]) -> None:
    data = agent.member.data
    while True:
        postmaster = read_postmaster(data)
        agent.pause(SUBSCRIBER_SECONDS)
        if (
            postmaster.status == "stopping"
            and read_postmaster(data) == postmaster
            and is_running(data)
        ):
            end_subscribers(postmaster.pid)
