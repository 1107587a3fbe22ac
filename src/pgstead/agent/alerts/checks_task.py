"""The task `checks`: once a minute, the checks of this server, and on a primary of the poolers.

The task `alerts` sends what it finds. They are two because OpenStack's user data may have room for
only one. `status` reads what it has seen in each database, and the exporter its findings.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from contextlib import closing, suppress
from typing import Any

from pgstead.agent.alerts.machine_checks import CHECKED
from pgstead.agent.alerts.notifier import Notes
from pgstead.agent.common.files import read_text, write_durably
from pgstead.agent.daemon.keys import ALERT_NOTES
from pgstead.agent.daemon.libpq import SqlError, SqlSession
from pgstead.agent.daemon.tasks import Agent, task
from pgstead.agent.daemon.timed_session import TimedSession
from pgstead.agent.health.facts import NOT_ASKED, Facts, MachineFacts, PoolerQueues, Unknown
from pgstead.agent.health.finding import DISK
from pgstead.agent.health.queries import VISITED_FILE, ServerReader, member_opener
from pgstead.agent.health.reports import FINDINGS_NOTE, report_of
from pgstead.agent.health.resources import disks_of
from pgstead.agent.health.rules import findings
from pgstead.agent.pooler.console import former_processes

_CHECKS_PAUSE = 60.0

_VISITING_SECONDS = 10.0
"""For the databases in one round. It takes that long only while many are new."""


@task("checks")
def run_checks(agent: Agent, settings: Mapping[str, Any]) -> None:
    checks = AgentChecks(agent, settings)
    while True:
        checks.look()
        with suppress(OSError):  # a full disk, which the checks have to survive
            checks.publish()
        agent.pause(_CHECKS_PAUSE)


class AgentChecks:
    """`settings` name the `machine`, and the `poolers` with their logins."""

    def __init__(self, agent: Agent, settings: Mapping[str, Any]) -> None:
        self.agent, self.me, self.poolers = agent, settings["machine"], settings["poolers"]
        self.reader, self.failed = ServerReader(_VISITING_SECONDS), False
        self.unseen: set[str] = set()

    def look(self) -> None:
        """One failure says little: the server may be restarting."""
        member = self.agent.member
        try:
            inside = self.reader.facts(member_opener(member))
        except OSError as error:
            runs = "timeout" in str(error) or SqlSession(member).ping() is True
            if self.failed:
                why = Unknown(str(error)) if runs else NOT_ASKED
                CHECKED[self.me] = findings(Facts((MachineFacts(self.me, inside=why),)))
            self.failed = True
            return
        self.failed = False
        machines = [MachineFacts(self.me, inside=inside, disks=disks_of(member.data))]
        for pooler in () if inside["standby"] else self.poolers:
            name = pooler["machine"]
            try:
                machines.append(MachineFacts(name, pooler=self._queues(pooler)))
                self.unseen.discard(name)
            except SqlError as error:  # the task `alerts` tells of one that is down
                if name not in self.unseen:
                    self.agent.log(f"cannot see the queue at the pooler of {name}: {error}")
                self.unseen.add(name)
        # The task `alerts` reports the disks themselves, with their growth.
        CHECKED[self.me] = [each for each in findings(Facts(tuple(machines))) if each.check != DISK]

    def publish(self) -> None:
        """Its own findings, and the whole cluster's that have lasted long enough for an alert."""
        visited = json.dumps(self.reader.visited())
        write_durably(
            f"{self.agent.member.sockets}/{VISITED_FILE}", visited, only_writer=True, sync=False
        )
        notes = Notes.parse(read_text(f"{self.agent.folder}/{ALERT_NOTES}") or "")
        due = (problem for problem in notes.lasting if notes.known[problem.subject].due)
        self.agent.keep(FINDINGS_NOTE, report_of((*due, *CHECKED.get(self.me, ()))))

    def _queues(self, pooler: Mapping[str, Any]) -> PoolerQueues:
        login = {**pooler["login"], "dbname": "pgbouncer", "options": ""}
        with closing(TimedSession(self.agent.member, **login)) as console:
            pools = tuple(dict(zip(console.columns, row)) for row in console.rows("SHOW POOLS"))
            settings = {row[0]: row[1] for row in console.rows("SHOW CONFIG")}
        most = int(settings["max_client_conn"])
        return PoolerQueues(pools, most, former_processes(settings).waits)
