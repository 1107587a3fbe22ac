"""A stack that an earlier release runs on three hosts moves to today's agent while it serves."""

from __future__ import annotations

import re
import socket
from contextlib import ExitStack
from pathlib import Path

import psycopg
import pytest

from pgstead import agent
from pgstead.agent.files.package_folder import version_of
from pgstead.membership import API_PORT
from pgstead.modules.patroni_server.release import TESTED, lock_of, requirement
from pgstead.operations.availability.agents import GUARD_OFFER
from pgstead.waiting import wait
from support.agent_steps.alerts import alerts_to
from support.agent_steps.commands import await_ready
from support.hosts.fixtures import hosts
from support.hosts.lab import GATEWAY, THREE, Host
from support.hosts.stacks import host_of, leader_and_host, own_sockets, platform
from support.killed import killed_at_every_step, killed_halfway
from support.ledger import writing
from support.released_backups import released_command
from support.s3 import WEED, s3
from support.stack import FEW_CHECKS, LONG_STALL, Stack
from support.webhook import webhook

pytestmark = [pytest.mark.real, pytest.mark.timeout(3000)]

RELEASE = "cdf3c39a"
CLUSTER = {
    "postgres": {"upgrade": {"fallback": "1d"}},
    "load_balancer": {"members": 2, "metrics": {}},
    "timings": LONG_STALL | FEW_CHECKS,
}
"""With these, backups and alerts, a member of that release has five programs."""

HOOKS = ("pre_promote.py", "before_discard.py")

VERSION = version_of(agent.package())
PROGRAMS = "/var/lib/pgstead/shop/postgres-*/usr/local/lib/pgstead"


def shell(host: Host, script: str) -> str:
    return host.run("sh", "-ec", script).stdout


def healthy_status(host: Host) -> str:
    """That release's first backup may fail on a lock, which an agent reports for a minute more."""

    def ask() -> str | None:
        done = host.run("pgstead-host", "status", code=None)
        return None if done.returncode else done.stdout

    return wait(
        ask,
        deadline=150,
        interval=(5, 5),
        what="no problem",
        error=lambda: host.run("pgstead-host", "status", code=None).stdout,
    )


def postmaster(host: Host) -> str:
    """The process id and the start time of a host's PostgreSQL."""
    file = "/var/lib/pgstead/shop/postgres-*/var/lib/postgresql/data/postmaster.pid"
    return shell(host, f"head -3 {file}")


@pytest.mark.guards_data
@pytest.mark.parametrize("up", ["once", pytest.param("killed", marks=pytest.mark.exhaustive)])
def test_up_moves_the_agents_over_and_restarts_no_database(own_folder: Path, up: str) -> None:
    old = released_command(own_folder, RELEASE)
    if old is None or WEED is None:
        pytest.skip("this needs the project's history, and weed (SeaweedFS)")
    with (
        hosts(dict.fromkeys(THREE, "bookworm"), with_packages=THREE) as lab,
        lab.inside(),
        s3(own_folder / "s3", GATEWAY) as bucket,
        webhook(GATEWAY) as hook,
    ):
        (own_folder / "home").mkdir()
        stack = Stack(own_folder, "shop", environment=own_sockets(lab), deadline=1800)
        backup = {"repository": {"s3": bucket.settings}, "verify": False}
        stack.write(CLUSTER, platform=platform(lab, *THREE), backup=backup, alerts=alerts_to(hook))
        stack.run("up", "--yes", command=old)
        servers = {name: postmaster(host) for name, host in lab.hosts.items()}

        with writing(stack.dsn("--for", "libpq", "--with-password")) as ledger:
            stack.run("backups")  # by a program that is sent, beside the installed one
            if up == "killed":
                assert any("reload" in point for point in killed_at_every_step(stack, "up"))
            else:
                stack.up()
            assert stack.plan() == {}
            assert {name: postmaster(host) for name, host in lab.hosts.items()} == servers
            ledger.goes_on()
            assert ledger.errors == []

            stack.run("backup")
            for host in lab.hosts.values():
                launchers = shell(host, f"cd {PROGRAMS}; grep -l agent/{VERSION} *.py").split()
                assert {"agent.py", "backups.py", "exporter.py", *HOOKS} <= set(launchers)
                assert "lost_slots.py" not in shell(host, f"ls {PROGRAMS}")
                reloaded = shell(host, "systemctl show -p ExecReload '*_agent.service'")
                assert re.search(r"pid=[1-9]", reloaded), reloaded
                assert "postgres-" in healthy_status(host)
            await_ready(stack)
            leader_and_host(lab, stack)[1].power_off()
            ledger.goes_on(rows=10)
            assert ledger.lost() == ()


@pytest.mark.exhaustive
def test_a_leader_is_replaced_while_the_guard_is_half_installed(own_folder: Path) -> None:
    old = released_command(own_folder, RELEASE)
    if old is None:
        pytest.skip("this needs the project's history")
    with hosts(dict.fromkeys(THREE, "bookworm"), with_packages=THREE) as lab, lab.inside():
        (own_folder / "home").mkdir()
        stack = Stack(own_folder, "shop", environment=own_sockets(lab), deadline=1800)
        stack.write(CLUSTER, platform=platform(lab, *THREE))
        stack.run("up", "--yes", command=old)
        assert GUARD_OFFER in stack.plan()["machine.postgres-1"]["reasons"]
        leader, leaders_host = leader_and_host(lab, stack)
        pushed, reloaded = sorted(stack.roles().keys() - {leader})

        with writing(stack.dsn("--for", "libpq", "--with-password")) as ledger:
            killed_halfway(
                stack,
                f"before machine.{leader}: push",
                f"after machine.{pushed}: push",
                f"after machine.{reloaded}: remove old programs",
            )
            # This Patroni has not read its new files, and still calls the former program.
            programs = shell(host_of(lab, stack, pushed), f"ls {PROGRAMS}").split()
            assert {"lost_slots.py", *HOOKS} <= set(programs)
            leaders_host.power_off()
            ledger.goes_on(rows=10)
            leaders_host.power_on()
            leaders_host.wait_until_up()
            stack.becomes_whole(300)
            for member in (pushed, reloaded):
                if stack.leader() != member:
                    stack.run("switchover", str(stack.file), "--to", member, "--yes")
                stack.becomes_whole(300)
                assert stack.leader() == member

            stack.up()
            assert stack.plan() == {}
            for host in lab.hosts.values():
                assert "lost_slots.py" not in shell(host, f"ls {PROGRAMS}")
            ledger.goes_on()
            assert ledger.lost() == ()


@pytest.mark.exhaustive
def test_a_stack_of_0_4_0_outlives_silent_apis_and_gets_the_new_patroni(own_folder: Path) -> None:
    old = released_command(own_folder, "85d1c211")
    if old is None:
        pytest.skip("this needs the project's history")
    with hosts(THREE, with_packages=THREE) as lab, lab.inside():
        (own_folder / "home").mkdir()
        stack = Stack(own_folder, "shop", environment=own_sockets(lab), deadline=1800)
        stack.write({"timings": LONG_STALL}, platform=platform(lab, *THREE))
        stack.run("up", "--yes", command=old)
        servers = {name: postmaster(host) for name, host in lab.hosts.items()}
        dsn = stack.dsn("--for", "libpq", "--with-password")

        def idle_clients() -> ExitStack:
            opened = ExitStack()
            for host in [*lab.hosts.values()] * 10:
                opened.enter_context(socket.create_connection((host.address, API_PORT), 60))
            return opened

        with writing(dsn) as ledger:
            applied = stack.run("up", "--yes")
            assert "has Patroni 4.1.5" in applied.stdout + applied.stderr
            assert {name: postmaster(host) for name, host in lab.hosts.items()} == servers
            with idle_clients(), psycopg.connect(dsn) as session:
                session.execute("SELECT pg_sleep(40), txid_current()")  # two leases
                ledger.goes_on()
            assert ledger.errors == []
            logged = shell(lab.hosts["db1"], "journalctl -u '*_haproxy.service'")
            assert "keeping the sessions of" in logged

            stack.becomes_whole(300)
            stack.run("upgrade", "--packages", "--yes")
            locked = {line.split()[0] for line in lock_of(requirement(TESTED)).splitlines()}
            for host in lab.hosts.values():
                pip = "/var/lib/pgstead/shop/postgres-*/opt/patroni/newest/bin/pip"
                installed = shell(host, f"{pip} freeze --all").lower().replace("_", "-")
                assert locked <= set(installed.split())
            with idle_clients():
                stack.becomes_whole(300)
                planned = stack.run("plan")
            assert "has Patroni" not in planned.stdout + planned.stderr
            ledger.goes_on()
            assert ledger.lost() == ()
