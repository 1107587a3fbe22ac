"""Drills on three hosts whose watchdogs record each late feed: only a lost leader may have one.

Hosts get no watchdog from pgstead. So each has a named pipe in its own /dev, and the timings of a
new cluster of virtual machines.
"""

from __future__ import annotations

import json
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from pgstead.agent.patroni.watchdog import WATCHDOG_DEVICE
from pgstead.clusters.agents import etcd_of
from pgstead.clusters.patroni.succession import give_leader_key, read_succession
from pgstead.spec.timings import Timings
from pgstead.timings.settings import Patroni
from pgstead.timings.watchdog import advised
from pgstead.waiting import wait
from support.agent_steps.drills import packet_rule
from support.hosts import watchdog_device
from support.hosts.fixtures import hosts
from support.hosts.lab import NETWORK, THREE, Host
from support.hosts.stacks import host_of, own_sockets, platform
from support.ledger import writing
from support.members import members, session_of
from support.stack import FEW_CHECKS, LONG_STALL, Stack, stack_in

pytestmark = [pytest.mark.real, pytest.mark.exhaustive, pytest.mark.timeout(2400)]

RELEASED = Timings().settings()
"""The defaults up to release 0.4.0."""

SAFE = advised(RELEASED)
EVENTS = "/run/watchdog.log"
FAILSAFE = "continue to run as a leader because failsafe mode is enabled"


def until(condition: Callable[[], bool], what: str) -> None:
    wait(condition, deadline=180, interval=(0.5, 1), what=what)


@dataclass(frozen=True)
class Cluster:
    stack: Stack
    hosts: dict[str, Host]
    """By the name of their PostgreSQL member."""

    def events(self, member: str) -> list[str]:
        return self.hosts[member].run("cat", EVENTS).stdout.splitlines()

    def is_armed(self, member: str) -> bool:
        return self.events(member)[-1:] not in ([], ["disarmed"], ["late"])

    def set_timings(self, timings: Patroni) -> None:
        """In the order of `up`: the cluster's settings, and then each member's file."""
        servers, leader = members(self.stack), self.stack.leader()
        servers.api(leader).patch_config({"retry_timeout": timings.retry_timeout})
        watchdog = {"mode": "required", "driver": "testing", "safety_margin": timings.safety_margin}
        with self.logging(leader, f"with {timings.watchdog_timeout} second timeout"):
            for member, host in self.hosts.items():
                file = f"/var/lib/pgstead/{self.stack.name}/{member}/etc/patroni/watchdog.yml"
                host.run("tee", file, given=json.dumps({"watchdog": watchdog}))
                servers.api(member).reload()

    @contextmanager
    def logging(self, member: str, text: str, times: int = 1) -> Iterator[None]:
        """The block ends once that member's Patroni has logged the text so many more times."""

        def count() -> int:
            log = self.hosts[member].run("journalctl", "--output=cat", "--unit=pgstead_*_patroni*")
            return log.stdout.count(text)

        expected = count() + times
        yield
        until(lambda: count() >= expected, f"{member} to log {text!r}")

    @contextmanager
    def resetting(self, *lost: str) -> Iterator[None]:
        """The watchdogs of exactly these members fire, until the cluster is healthy again."""
        earlier = {member: len(self.events(member)) for member in self.hosts}
        yield
        self.stack.becomes_whole(300)
        leader = self.stack.leader()
        until(lambda: list(filter(self.is_armed, self.hosts)) == [leader], "one armed watchdog")
        events = {member: self.events(member)[count:] for member, count in earlier.items()}
        feeds = (event for log in events.values() for event in log if event.startswith("fed"))
        gap = max((float(feed.split()[1]) for feed in feeds), default=0)
        sys.stdout.write(f"longest time between two feeds: {gap} s\n")
        assert {member for member, log in events.items() if "late" in log} == set(lost)

    @contextmanager
    def hanging_etcd(self, count: int = 3) -> Iterator[None]:
        with ExitStack() as hanging:
            for host in list(self.hosts.values())[:count]:
                kill = ("systemctl", "kill", "pgstead_*_etcd.service")
                hanging.callback(host.run, *kill, "--signal=CONT")
                host.run(*kill, "--signal=STOP")
            yield

    @contextmanager
    def powered_off(self, *machines: str) -> Iterator[None]:
        """The agents hold still meanwhile, so that the test chooses who gets the leader key."""
        with session_of(self.stack) as session, ExitStack() as off:
            off.enter_context(session.holds.agents("drill"))
            for machine in machines:
                off.callback(session.platform.start, machine)
                session.platform.power_off(machine, session.platform.power(machine).boot)
            yield

    def elect(self, member: str) -> None:
        groups = members(self.stack).groups
        (scope,) = groups.patroni.values()
        term = read_succession(groups, scope).view.term
        assert give_leader_key(etcd_of(groups, scope), scope, member, term, accept_loss=False)


def install_watchdog(host: Host) -> None:
    device_of_dev = int(host.run("stat", "--format=%d", "/dev").stdout)
    assert device_of_dev != Path("/dev").stat().st_dev, "the host shares this computer's /dev"
    host.run("mkfifo", "--mode=666", WATCHDOG_DEVICE)
    host.run("tee", "/run/watchdog.py", given=Path(watchdog_device.__file__).read_text())
    output = f"--property=StandardOutput=append:{EVENTS}"
    host.run("systemd-run", output, "python3", "/run/watchdog.py", WATCHDOG_DEVICE)


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    settings = {
        "postgres": {"allowed_networks": [str(NETWORK)]},
        "load_balancer": {"members": 1},
        "timings": {"retry_timeout": SAFE.retry_timeout, **FEW_CHECKS, **LONG_STALL},
    }
    with (
        TemporaryDirectory(prefix="pgstead-") as folder,
        hosts(with_packages=THREE) as lab,
        lab.inside(),
        stack_in(Path(folder), "t-watchdog", environment=own_sockets(lab), deadline=1200) as stack,
    ):
        stack.write(settings, platform=platform(lab, *THREE))
        for host in lab.hosts.values():
            install_watchdog(host)
        stack.up()
        made = Cluster(stack, {member: host_of(lab, stack, member) for member in stack.roles()})
        made.set_timings(SAFE)
        yield made


@pytest.mark.parametrize("hanging", [3, 2])
def test_the_leader_goes_on_while_etcd_hangs(cluster: Cluster, hanging: int) -> None:
    leader = cluster.stack.leader()
    with (
        cluster.resetting(),
        writing(cluster.stack.dsn("--with-password")) as ledger,
        cluster.hanging_etcd(hanging),
    ):
        with cluster.logging(leader, FAILSAFE, times=3):
            pass
        ledger.goes_on()


def test_the_released_timings_reset_it_and_the_advised_change_does_not(cluster: Cluster) -> None:
    assert RELEASED.patroni is not None
    leader = cluster.stack.leader()
    cluster.set_timings(RELEASED.patroni)
    try:
        with cluster.resetting(leader), cluster.hanging_etcd(), cluster.logging(leader, FAILSAFE):
            pass
    finally:
        with cluster.resetting():
            cluster.set_timings(SAFE)


def test_a_standby_whose_guard_gives_way_is_not_reset(cluster: Cluster) -> None:
    leader = cluster.stack.leader()
    better, lagging = (member for member in cluster.hosts if member != leader)
    no_wal = f"ip saddr {cluster.hosts[leader].address} tcp sport 5432 drop"
    with cluster.resetting(leader), writing(cluster.stack.dsn("--with-password")) as ledger:
        with packet_rule(cluster.hosts[lagging], "input", no_wal):
            ledger.goes_on(rows=5)
            with (
                cluster.powered_off(leader),
                cluster.logging(lagging, f"{better} is the better candidate"),
            ):
                cluster.elect(lagging)
        ledger.goes_on()


def test_a_standby_whose_guard_waits_is_not_reset_even_without_etcd(cluster: Cluster) -> None:
    leader = cluster.stack.leader()
    other, candidate = (member for member in cluster.hosts if member != leader)
    # The guard waits for the other standby only if that was synchronous until the leader's end.
    servers = members(cluster.stack)
    until(lambda: other in str(servers.setting(leader, "synchronous_standby_names")), other)
    with cluster.resetting(leader), cluster.powered_off(leader, other):
        rounds = int(SAFE.ttl / SAFE.loop_wait)
        with cluster.logging(candidate, "updated leader lock during promote", times=rounds):
            cluster.elect(candidate)
        assert cluster.is_armed(candidate)
        with cluster.hanging_etcd():
            until(lambda: not cluster.is_armed(candidate), "the watchdog to be disarmed")


def test_a_restart_and_a_pause_reset_nobody(cluster: Cluster) -> None:
    leader = cluster.stack.leader()
    patroni = members(cluster.stack).api(leader)
    with cluster.resetting():
        patroni.restart()
        patroni.patch_config({"pause": True})
        until(lambda: not any(map(cluster.is_armed, cluster.hosts)), "the pause")
        patroni.patch_config({"pause": None})


@pytest.mark.parametrize(
    "fault",
    [
        "switchover",
        "cut-etcd",
        "patroni-killed",
        "postgres-killed",
        "etcd-leader-dead",
        "etcd-down",
        "etcd-and-replica-down",
    ],
)
def test_a_drill_resets_nobody(cluster: Cluster, fault: str) -> None:
    with cluster.resetting():
        (report,) = cluster.stack.json("drill", "--yes", "--fault", fault)["rounds"]
        assert report["fault"] == fault
