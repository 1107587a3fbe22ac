"""Whatever dies in a handover, the cluster finishes it or goes back, and nobody runs a command.

`strict_clients` fails if a confirmed row is lost, or if a client gets no answer any more.
"""

from __future__ import annotations

import os
import signal
from collections.abc import Callable
from pathlib import Path

import psycopg
import pytest

from pgstead.waiting import wait
from support.held_handover import STEPS, Held, held_switchover
from support.hosts.stacks import hosts_of
from support.pooled_cluster import PooledCluster
from support.processes import living, tell, those

pytestmark = [pytest.mark.real, pytest.mark.exhaustive, pytest.mark.timeout(1800)]


@pytest.fixture(autouse=True)
def _subscriber_has_caught_up(cluster: PooledCluster) -> None:
    """A member that was rewound lacks the WAL of an unread slot, and a switchover waits for it."""
    admin = cluster.stack.dsn("--admin", "--database", "app", "--with-password")
    with psycopg.connect(admin) as session:
        session.execute("SELECT pg_replication_slot_advance('copy', pg_current_wal_lsn())")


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


def data_of(cluster: PooledCluster, member: str) -> Path:
    """Its data directory, for as long as its host runs."""
    root = Path(f"/proc/{cluster.host(member).first}/root")
    return root / f"var/lib/pgstead/{cluster.stack.name}/{member}/var/lib/postgresql/data"


def test_the_successor_dies_when_it_has_begun_its_timeline(cluster: PooledCluster) -> None:
    """PostgreSQL writes the history file, and hangs at a pipe in place of its `.ready` file."""
    former, successor, _ = cluster.healthy()
    host, dying = cluster.host(former), cluster.host(successor)
    wal = data_of(cluster, successor) / "pg_wal"
    timeline = "SELECT substr(pg_walfile_name(pg_current_wal_lsn()), 1, 8)"
    history = (
        f"{int(host.run('pgstead-host', 'psql', '-Atc', timeline).stdout, 16) + 1:08X}.history"
    )
    note = wal / f"archive_status/{history}.ready"
    with (
        cluster.clients(host),
        held_switchover(cluster.stack, host, "replayed", "--to", successor) as held,
    ):
        os.mkfifo(note)
        note.chmod(0o666)
        held.go_on()
        wait((wal / history).exists, deadline=60, what="the successor to begin its timeline")
        note.unlink()
        dying.power_off()
    dying.power_on()
    dying.wait_until_up()
    assert cluster.healthy()[0] != successor
    assert "an interrupted promotion" in cluster.stack.run("logs", successor, "agent").stdout


def test_a_patroni_that_died_beside_its_standby_keeps_the_parameters(
    cluster: PooledCluster,
) -> None:
    _, successor, _ = cluster.healthy()
    host, file = cluster.host(successor), data_of(cluster, successor) / "postgresql.conf"
    unit = f"pgstead_{cluster.stack.name}_{successor}_patroni.service"

    def keepalives() -> list[str]:
        return [line for line in file.read_text().splitlines() if line.startswith("tcp_")]

    def patroni() -> str:
        return host.run("systemctl", "show", "--value", "--property=MainPID", unit).stdout.strip()

    before, killed = keepalives(), patroni()
    assert before
    host.run("kill", "-KILL", killed)
    wait(lambda: patroni() not in (killed, "0"), deadline=60, what="another Patroni")
    cluster.healthy()
    cluster.stack.run("switchover", "--yes", "--to", successor)
    assert keepalives() == before
    assert cluster.healthy()[0] == successor
    assert keepalives() == before
    assert "is reloaded" not in cluster.stack.run("logs", successor, "agent").stdout


def test_the_successor_dies_before_anybody_has_its_timeline(cluster: PooledCluster) -> None:
    """Patroni then elects nobody, and the command holds the agents that would nominate a member."""
    former, successor, _ = cluster.healthy()
    host, dying = cluster.host(former), cluster.host(successor)
    asked = data_of(cluster, successor) / "promote"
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
