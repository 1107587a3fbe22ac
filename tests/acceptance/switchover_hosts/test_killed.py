"""Whatever dies in a handover, the cluster finishes it or goes back, and nobody runs a command.

`strict_clients` fails if a confirmed row is lost, or if a client gets no answer any more.
"""

from __future__ import annotations

import signal
from collections.abc import Callable
from pathlib import Path

import pytest

from pgstead.waiting import wait
from support.held_handover import STEPS, Held, held_switchover
from support.hosts.stacks import hosts_of
from support.pooled_cluster import PooledCluster
from support.processes import living, tell, those

pytestmark = [pytest.mark.real, pytest.mark.exhaustive, pytest.mark.timeout(1800)]


def pgstead(held: Held) -> None:
    held.command.kill()


def ssh(held: Held) -> None:
    """All connections to this lab's hosts, also those that stay open between commands."""
    folder = str(held.host.lab.folder)
    found = those(living(), lambda one: one.name() == "ssh" and folder in " ".join(one.cmdline()))
    assert found
    tell([process.pid for process in found], signal.SIGKILL)


def program(held: Held) -> None:
    held.host.run("kill", "-KILL", held.program)


def assert_no_pooler_is_paused(cluster: PooledCluster) -> None:
    for host in hosts_of(cluster.lab, cluster.stack):
        with cluster.clients(host, kinds=["idle"]) as clients:
            pass
        assert not clients.pooled_errors, clients.pooled_errors


@pytest.mark.parametrize("step", STEPS)
@pytest.mark.parametrize("kill", [pgstead, ssh, program])
def test_a_kill_at_each_step(
    cluster: PooledCluster, kill: Callable[[Held], None], step: str
) -> None:
    former = cluster.healthy()[0]
    with cluster.clients() as clients:
        with held_switchover(cluster.stack, cluster.host(former), step) as held:
            kill(held)
        cluster.await_other_leader(former)
    assert_no_pooler_is_paused(cluster)
    if (kill, step) != (program, "asked"):  # then Patroni stops a server whose poolers run
        assert not clients.pooled_errors, clients.pooled_errors


@pytest.mark.parametrize("step", STEPS[1:])
def test_the_successor_dies(cluster: PooledCluster, step: str) -> None:
    former, successor, _ = cluster.healthy()
    host, dying = cluster.host(former), cluster.host(successor)
    with (
        cluster.clients(host),
        held_switchover(cluster.stack, host, step, "--to", successor),
    ):
        dying.power_off()
    dying.power_on()  # writes have gone on without it
    dying.wait_until_up()
    cluster.healthy()
    assert_no_pooler_is_paused(cluster)


def test_the_successor_dies_before_anybody_has_its_timeline(cluster: PooledCluster) -> None:
    """Patroni then elects nobody, and the command holds the agents that would nominate a member."""
    former, successor, _ = cluster.healthy()
    host, dying = cluster.host(former), cluster.host(successor)
    machine = Path(f"/proc/{dying.first}/root/var/lib/pgstead/{cluster.stack.name}/{successor}")
    asked = machine / "var/lib/postgresql/data/promote"
    startup = "SELECT pid FROM pg_stat_activity WHERE backend_type = 'startup'"
    replay = dying.run("pgstead-host", "psql", "-Atc", startup).stdout.strip()
    with (
        cluster.clients(host),
        held_switchover(cluster.stack, host, "replayed", "--to", successor) as held,
    ):
        dying.run("kill", "-STOP", replay)
        held.go_on()
        wait(asked.exists, deadline=60, what="the guard to allow the promotion")
        dying.power_off()
    dying.power_on()
    dying.wait_until_up()
    cluster.healthy()
    said = held.command.communicate()[1]
    assert held.command.returncode == 0 or f"{former} leads again" in said, said
