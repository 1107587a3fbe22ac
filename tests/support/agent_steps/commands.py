"""The commands and the agents of a healthy cluster on three hosts."""

from __future__ import annotations

from pgstead.agent.daemon.keys import HOLD_KEY
from pgstead.clusters.agents import etcd_of
from pgstead.clusters.groups import group
from pgstead.waiting import wait
from support.hosts.lab import Lab
from support.members import session_of
from support.stack import Stack


def await_ready(cluster: Stack) -> None:
    wait(
        lambda: cluster.status()["fast_failover"] == ["fast failover is ready"],
        deadline=120,
        what="fast failover to be ready",
        error=lambda: str(cluster.status()["fast_failover"]),
        interval=(1, 3),
    )


def a_command_holds_the_agents_until_it_is_killed(cluster: Stack) -> None:
    with session_of(cluster) as session:
        groups = group(session.machines)
    (scope,) = groups.patroni.values()
    etcd, key = etcd_of(groups, scope), scope.prefix + HOLD_KEY
    process = cluster.start("switchover", str(cluster.file), "--yes")
    try:
        (hold,) = wait(lambda: etcd.range(key) or None, deadline=120, what="the hold")
    finally:
        process.kill()
        process.communicate()
    assert hold.value.startswith("`pgstead switchover`")
    wait(lambda: not etcd.range(key), deadline=60, what="the hold to expire")
    cluster.becomes_whole(300)
    await_ready(cluster)


def a_stopped_agent_is_a_problem_until_up_starts_it(lab: Lab, cluster: Stack) -> None:
    standby = next(name for name, role in cluster.roles().items() if role != "leader")
    host = lab.hosts[f"db{standby[-1]}"]
    host.run("systemctl", "stop", f"pgstead_{cluster.name}_{standby}_agent")
    (problem,) = wait(
        lambda: cluster.status()["problems"] or None, deadline=60, what="a problem", interval=(3, 3)
    )
    assert problem.startswith(f"{standby}: its agent does not run")
    assert cluster.up()["changed"] == [f"machine.{standby}"]
    cluster.status(code=0)
