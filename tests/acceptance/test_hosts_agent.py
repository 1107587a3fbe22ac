"""Three hosts that nobody watches: their agents send alerts and repair, and commands show it."""

from __future__ import annotations

from pathlib import Path

import pytest

from support.agent_steps import alerts, commands, repair
from support.hosts.fixtures import hosts
from support.hosts.lab import GATEWAY, PROXY
from support.stack import stack_in
from support.webhook import webhook

pytestmark = [pytest.mark.real, pytest.mark.exhaustive, pytest.mark.timeout(2400)]


def test_the_agents_send_alerts_and_repair_with_no_process_outside(folder: Path) -> None:
    with (
        hosts() as lab,
        lab.inside(),
        webhook(GATEWAY) as hook,
        stack_in(folder, "t-hosts-agent", deadline=1200) as cluster,
    ):
        addresses = {name: host.address for name, host in lab.hosts.items()}
        cluster.write(
            {"postgres": {"allowed_networks": ["10.99.0.0/24"]}, "timings": {"stall": 3}},
            platform={"kind": "hosts", "hosts": addresses, "http_proxy": PROXY},
            alerts=alerts.alerts_to(hook),
        )
        cluster.up()
        alerts.a_test_alert_comes_from_a_host(cluster, hook)
        commands.status_and_timings_show_the_agents(cluster)
        alerts.lost_hosts_are_told_once(lab, cluster, hook)
        commands.a_command_holds_the_agents_until_it_is_killed(cluster)
        commands.a_stopped_agent_is_a_problem_until_up_starts_it(lab, cluster)
        repair.a_damaged_standby_is_copied_again_by_its_agent(lab, cluster)
