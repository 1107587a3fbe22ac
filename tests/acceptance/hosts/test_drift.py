"""What somebody changed on a host by hand is shown and repaired."""

from __future__ import annotations

import pytest

from pgstead.agent.on_call.cards import COMMAND
from support.hosts.lab import Lab
from support.hosts.stacks import host_of
from support.stack import Stack

pytestmark = [pytest.mark.real, pytest.mark.timeout(2400)]


def test_changed_files_and_a_stopped_service_are_repaired(lab: Lab, stack: Stack) -> None:
    for machine in ("load-balancer-2", "load-balancer-3"):
        file = f"/var/lib/pgstead/{stack.name}/{machine}/etc/haproxy/haproxy.cfg"
        host_of(lab, stack, machine).run("tee", "--append", file, given="# mine\n")
    host, unit = lab.hosts["db2"], f"pgstead_{stack.name}_load-balancer-2_haproxy.service"
    host.run("systemctl", "stop", unit)
    output = host.ssh(COMMAND, code=1).stdout
    assert f"{unit} does not run" in output
    assert "load-balancer-2 takes no connections" in output
    assert set(stack.plan()) == {"machine.load-balancer-2", "machine.load-balancer-3"}
    progress = stack.run("up", "--yes").stderr
    assert "check that HAProxy of load-balancer-3 runs with its new files" in progress
    assert stack.plan() == {}
    stack.becomes_whole(180)
