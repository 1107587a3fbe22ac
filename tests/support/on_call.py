"""`pgstead-host` on three hosts, used by a login with sudo that has nothing but ssh."""

from __future__ import annotations

import json
import re

from pgstead.waiting import wait
from support.hosts.lab import Lab
from support.stack import Stack

COMMAND = "pgstead-host"


def the_command_shows_the_cluster_and_runs_its_tools(lab: Lab, stack: Stack) -> None:
    host = lab.hosts["db2"]

    def healthy() -> str | None:
        """The disk of the computer that runs the test may be nearly full."""
        done = host.ssh(COMMAND, code=None)
        problems = done.stdout.partition("\nProblems\n")[2].splitlines()
        assert done.returncode == bool(problems), done
        return None if any("% full" not in one for one in problems) else done.stdout

    said = wait(
        healthy, deadline=60, what="no problem", error=lambda: host.ssh(COMMAND, code=None).stdout
    )
    (leader,) = (one["machine"] for one in stack.status()["members"] if one["role"] == "leader")
    assert re.findall(r"(postgres-\d) +\S+ +leader", said) == [leader]
    assert len(re.findall(r"standby +streaming +timeline \d+ +lag ", said)) == 2
    assert sorted(re.findall(r"etcd-\d +\S+ +(leader|follower)", said))[1:] == [
        "follower",
        "leader",
    ]
    assert f"writes to {leader} " in said
    assert f"/var/lib/pgstead/{stack.name}/postgres-2/var/lib/postgresql/data " in said

    assert host.ssh(COMMAND, "psql", "-At", given="select current_user").stdout == "postgres\n"
    host.ssh(COMMAND, "psql", "-v", "ON_ERROR_STOP=1", given="select 1 / 0;", code=3)
    members = json.loads(host.ssh(COMMAND, "patronictl", "list", "--format=json").stdout)
    assert [one["Member"] for one in members if one["Role"] == "Leader"] == [leader]
    health = host.ssh(COMMAND, "etcdctl", "endpoint", "health")
    assert (health.stdout + health.stderr).count("is healthy") == 3
    assert "patroni" in host.ssh(COMMAND, "etcdctl", "user", "list").stdout.split()
    assert "has no backups" in host.ssh(COMMAND, "pgbackrest", "info", code=2).stderr


def patroni_does_not_repeat_that_nothing_happens(lab: Lab) -> None:
    log = lab.hosts["db2"].ssh(COMMAND, "logs", "patroni", "--lines=all").stdout
    assert "INFO: no action" in log
    assert not re.search(r"(INFO: no action.*)\n.*\1\n", log)


def the_command_names_what_is_down(lab: Lab, stack: Stack) -> None:
    """While the HAProxy of db2 is stopped."""
    said = lab.hosts["db2"].ssh(COMMAND, code=1).stdout
    assert f"pgstead_{stack.name}_load-balancer-2_haproxy.service does not run" in said
    assert "load-balancer-2 takes no connections" in said
