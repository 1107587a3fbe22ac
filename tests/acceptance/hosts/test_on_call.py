"""`pgstead-host` on three hosts, used by a login with sudo that has nothing but ssh."""

from __future__ import annotations

import json
import re

import pytest

from pgstead.agent.on_call.cards import COMMAND
from pgstead.waiting import wait
from support.hosts.lab import Lab
from support.stack import Stack

pytestmark = [pytest.mark.real, pytest.mark.timeout(2400)]


def test_the_command_shows_the_cluster_and_runs_its_tools(lab: Lab, stack: Stack) -> None:
    host = lab.hosts["db2"]

    def healthy() -> str | None:
        """The disk of the computer that runs the test may be nearly full."""
        done = host.ssh(COMMAND, code=None)
        problems = done.stdout.partition("\nProblems\n")[2].splitlines()
        assert done.returncode == bool(problems), done
        return None if any("% full" not in line for line in problems) else done.stdout

    output = wait(
        healthy, deadline=60, what="no problem", error=lambda: host.ssh(COMMAND, code=None).stdout
    )
    leader = stack.leader()
    assert re.findall(r"(postgres-\d) +[\d.]+ +leader", output) == [leader]
    assert len(re.findall(r"standby +streaming +timeline \d+ +lag ", output)) == 2
    assert sorted(re.findall(r"etcd-\d +\S+ +(leader|follower)", output))[1:] == [
        "follower",
        "leader",
    ]
    assert f"writes to {leader} " in output
    assert f"/var/lib/pgstead/{stack.name}/postgres-2/var/lib/postgresql/data " in output

    assert host.ssh(COMMAND, "psql", "-At", given="select current_user").stdout == "postgres\n"
    host.ssh(COMMAND, "psql", "-v", "ON_ERROR_STOP=1", given="select 1 / 0;", code=3)
    members = json.loads(host.ssh(COMMAND, "patronictl", "list", "--format=json").stdout)
    assert [member["Member"] for member in members if member["Role"] == "Leader"] == [leader]
    health = host.ssh(COMMAND, "etcdctl", "endpoint", "health")
    assert (health.stdout + health.stderr).count("is healthy") == 3
    assert "patroni" in host.ssh(COMMAND, "etcdctl", "user", "list").stdout.split()
    assert "has no backups" in host.ssh(COMMAND, "pgbackrest", "info", code=2).stderr


def test_patroni_does_not_repeat_that_nothing_happens(lab: Lab) -> None:
    """After a round with other messages, Patroni writes the line twice (`PatroniLogger.run`)."""
    log = lab.hosts["db2"].ssh(COMMAND, "logs", "patroni", "--lines=all").stdout
    assert "INFO: no action" in log
    assert not re.search(r"(INFO: no action.*)\n(.*\1\n){2}", log)
