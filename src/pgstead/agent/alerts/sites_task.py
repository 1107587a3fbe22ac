"""The task `alerts` in a cluster that has a second site; apart, since user data is scarce."""

from __future__ import annotations

import json
from collections.abc import Mapping
from contextlib import closing
from dataclasses import replace
from typing import Any

from pgstead.agent.alerts.machine_checks import backup_findings
from pgstead.agent.alerts.task import ClusterAlerts, keep_looking
from pgstead.agent.daemon.libpq import SqlError, SqlSession
from pgstead.agent.daemon.tasks import Agent, task
from pgstead.agent.health.problems import ANY_FILE
from pgstead.agent.health.reports import report_of, with_findings
from pgstead.agent.health.sites import SITES_QUERY, follower_problems, replaced_on, source_problems


@task("alerts")
def run_site_alerts(agent: Agent, settings: Mapping[str, Any]) -> None:
    with closing(agent.etcd(timeout=2.0)) as etcd:
        keep_looking(agent, SiteAlerts(agent, settings, etcd))


class SiteAlerts(ClusterAlerts):
    """Its leader also looks at the stream from or to the other site."""

    follows = False

    def _publish(self) -> None:
        followed, self.follows = self.follows, bool(self.stored("config").get("standby_cluster"))
        if followed != self.follows:
            self.leading.forget()
        url = (
            None
            if replaced_on(self.stored("config"))
            else self.settings["recipient"].get("heartbeat")
        )
        self.teller.recipient = replace(self.teller.recipient, heartbeat=url)
        super()._publish()

    def _as_leader(self) -> dict[str, Any] | None:
        member, other = self.agent.member, self.settings["other_site"]
        try:
            with closing(SqlSession(member, crowded=True)) as session:
                facts = json.loads(session.rows(SITES_QUERY)[0][0])
        except SqlError:
            return None
        if self.follows:
            problems = [
                *source_problems(member.cluster, self.me, facts, ANY_FILE, other),
                *backup_findings(self.agent, self.settings["backups"], follows=True),
            ]
            return {**report_of(problems), "machine": self.me}
        report = super()._as_leader()
        return report and with_findings(report, follower_problems(member.cluster, facts, other))
