"""`pgstead-host` on three hosts, used by a login with sudo that has nothing but ssh."""

from __future__ import annotations

import json
import re

import pytest

from pgstead.agent.on_call.cards import COMMAND
from pgstead.waiting import wait
from support.hosts.lab import Lab
from support.hosts.stacks import host_of
from support.stack import Stack

pytestmark = [pytest.mark.real, pytest.mark.timeout(2400)]


@pytest.mark.exhaustive
def test_the_command_shows_the_cluster_and_runs_its_tools(lab: Lab, stack: Stack) -> None:
    host = lab.hosts["db2"]

    def healthy() -> str | None:
        """The disk of the computer that runs the test may be nearly full."""
        done = host.ssh(COMMAND, code=None)
        problems = done.stdout.partition("\nProblems\n")[2].splitlines()
        assert done.returncode == bool(problems), done
        return None if any("is filling up" not in line for line in problems) else done.stdout

    output = wait(
        healthy, deadline=60, what="no problem", error=lambda: host.ssh(COMMAND, code=None).stdout
    )
    leader = stack.leader()
    assert re.findall(r"(postgres-\d) +db\d [\d.]+ +leader", output) == [leader]
    assert len(re.findall(r"quorum standby +streaming +timeline \d+ +lag ", output)) == 2
    assert sorted(re.findall(r"etcd-\d +db\d \S+ +(leader|follower)", output))[1:] == [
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


def test_a_standby_that_only_believes_that_it_streams_is_named(lab: Lab, stack: Stack) -> None:
    """Its receiver is frozen, and so does not notice that the leader has dropped it."""
    standby = next(name for name, role in stack.roles().items() if role != "leader")
    host, leaders = host_of(lab, stack, standby), host_of(lab, stack, stack.leader())
    receiver = host.run(COMMAND, "psql", "-XAtc", "SELECT pid FROM pg_stat_wal_receiver").stdout
    drop = "SELECT pg_terminate_backend(pid, 30000) FROM pg_stat_replication WHERE application_name"
    problem = f"{standby}: it says that it streams, but the leader does not send it any WAL"
    host.run("sh", "-c", f"kill -STOP {int(receiver)}")
    try:
        leaders.run(COMMAND, "psql", "-XAtc", f"{drop} = '{standby}'")
        assert problem in host.ssh(COMMAND, code=1).stdout
        assert problem in stack.status(code=1)["problems"]
    finally:
        host.run("sh", "-c", f"kill -CONT {int(receiver)}")
    stack.becomes_whole(120)


@pytest.mark.exhaustive
def test_patroni_does_not_repeat_that_nothing_happens(lab: Lab) -> None:
    """After a round with other messages, Patroni writes the line twice (`PatroniLogger.run`)."""
    log = lab.hosts["db2"].ssh(COMMAND, "logs", "patroni", "--lines=all").stdout
    assert "INFO: no action" in log
    assert not re.search(r"(INFO: no action.*)\n(.*\1\n){2}", log)


@pytest.mark.exhaustive
def test_a_member_whose_patroni_could_not_start_again_is_named(lab: Lab, stack: Stack) -> None:
    """As after an upgrade of the system, the interpreter is new and does not find Patroni."""
    standby = next(name for name, role in stack.roles().items() if role != "leader")
    host = host_of(lab, stack, standby)
    environment = f"/var/lib/pgstead/{stack.name}/{standby}/opt/patroni/newest"
    python = host.run("readlink", "/usr/bin/python3").stdout.strip()
    packages = f"{environment}/lib/{python}"  # another test leaves a former Python's beside them
    host.run("mv", packages, f"{packages}.former")
    try:
        host.run("touch", "/usr/bin/python3")
        (problem,) = wait(
            lambda: stack.status()["problems"] or None, deadline=300, what="it", interval=(10, 10)
        )
        assert problem.startswith(f"{standby} could not take over as the leader: its Patroni")
        assert "not ready" in stack.status()["fast_failover"][0]
        assert problem in host.ssh(COMMAND, code=1).stdout
    finally:
        host.run("mv", f"{packages}.former", packages)
    stack.becomes_whole(120)


@pytest.mark.exhaustive
def test_the_members_that_the_cluster_waits_for_are_named(lab: Lab, stack: Stack) -> None:
    """The standby that is left has stopped first, so it lacks what the others have."""
    leader = stack.leader()
    left, other = (name for name in stack.roles() if name != leader)

    def patroni(verb: str, member: str) -> None:
        unit = f"pgstead_{stack.name}_{member}_patroni"
        host_of(lab, stack, member).run("systemctl", verb, unit)

    patroni("stop", left)
    stack.run("psql", str(stack.file), "--", "-c", "CREATE TABLE missed (); DROP TABLE missed")
    patroni("stop", other)
    patroni("stop", leader)
    patroni("start", left)
    awaited = sorted((leader, other))
    wait(lambda: stack.status()["awaited"] == awaited, deadline=120, what="it", interval=(2, 2))
    shown = host_of(lab, stack, other).ssh(COMMAND, code=1).stdout
    assert f"no member can be promoted: {' or '.join(awaited)} may have acknowledged" in shown
    patroni("start", other)
    patroni("start", leader)
    stack.becomes_whole(300)
