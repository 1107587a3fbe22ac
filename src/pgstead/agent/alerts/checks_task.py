"""The task `checks`: once a minute, the checks of this server, and on a primary of the poolers.

The task `alerts` sends what it finds. They are two because OpenStack's user data may have room for
only one.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import closing
from typing import Any

from pgstead.agent.alerts.machine_checks import CHECKED, by_subject, least_free
from pgstead.agent.daemon.libpq import SqlError, SqlSession
from pgstead.agent.daemon.tasks import Agent, task
from pgstead.agent.health.checks import (
    CheckedServer,
    checks_failed,
    pooler_findings,
    server_findings,
)
from pgstead.agent.health.finding import Finding
from pgstead.agent.health.problems import ANY_FILE
from pgstead.agent.health.queries import ServerReader, member_opener
from pgstead.agent.pooler.console import former_processes

_CHECKS_PAUSE = 60.0


@task("checks")
def run_checks(agent: Agent, settings: Mapping[str, Any]) -> None:
    checks = AgentChecks(agent, settings)
    while True:
        checks.look()
        agent.pause(_CHECKS_PAUSE)


class AgentChecks:
    """`settings` name the `machine`, and the `poolers` with their logins."""

    def __init__(self, agent: Agent, settings: Mapping[str, Any]) -> None:
        self.member, self.me, self.poolers = agent.member, settings["machine"], settings["poolers"]
        self.reader, self.failed = ServerReader(), False
        self.log = agent.log
        self.unseen: set[str] = set()

    def look(self) -> None:
        """One failure says little: the server may be restarting."""
        try:
            facts = self.reader.facts(member_opener(self.member))
        except OSError as error:
            runs = "timeout" in str(error) or SqlSession(self.member).ping() is True
            if self.failed:
                found = [checks_failed(self.me, str(error), ANY_FILE)] if runs else []
                CHECKED[self.me] = by_subject(found)
            self.failed = True
            return
        self.failed = False
        found = server_findings(CheckedServer(self.me, facts, ANY_FILE, least_free(self.member)))
        for pooler in () if facts["standby"] else self.poolers:
            try:
                found += self._of_pooler(pooler)
                self.unseen.discard(pooler["machine"])
            except SqlError as error:  # the task `alerts` tells of one that is down
                if pooler["machine"] not in self.unseen:
                    self.log(f"cannot see the queue at the pooler of {pooler['machine']}: {error}")
                self.unseen.add(pooler["machine"])
        CHECKED[self.me] = by_subject(found)

    def _of_pooler(self, pooler: Mapping[str, Any]) -> list[Finding]:
        login = {**pooler["login"], "dbname": "pgbouncer", "options": ""}
        with closing(SqlSession(self.member, **login)) as console:
            pools = [dict(zip(console.columns, row)) for row in console.rows("SHOW POOLS")]
            settings = {row[0]: row[1] for row in console.rows("SHOW CONFIG")}
        most, waits = int(settings["max_client_conn"]), former_processes(settings).waits
        return pooler_findings(pooler["machine"], pools, most, ANY_FILE, waits)
