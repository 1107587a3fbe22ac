"""With default timings on small hosts: load causes no failover, and hides no failure."""

from __future__ import annotations

import json
import re
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import psycopg
import pytest

from pgstead.drills.agents import DrilledAgents
from pgstead.drills.cluster import scope_of
from pgstead.waiting import wait
from support.agent_steps.drills import packet_rule
from support.hosts.fixtures import hosts
from support.hosts.lab import THREE, Host, Lab
from support.hosts.limits import little_memory, needs_cgroups, small_processor, use_up_the_memory
from support.hosts.stacks import host_of, leader_and_host, own_sockets, platform
from support.ledger import writing
from support.members import members
from support.stack import Stack, stack_in

pytestmark = [pytest.mark.real, pytest.mark.exhaustive, pytest.mark.timeout(2400), needs_cgroups]

MEMORY = 600 << 20
Cluster = tuple[Lab, Stack]


def data_disk(stack: Stack, host: Host) -> str:
    return f"/var/lib/pgstead/{stack.name}/postgres-{host.name[-1]}/var/lib/postgresql"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    folder: Path = tmp_path_factory.mktemp("load")
    with (
        hosts(dict.fromkeys(THREE, "bookworm"), with_packages=THREE) as lab,
        lab.inside(),
        stack_in(folder, "t-load", environment=own_sockets(lab), deadline=1200) as stack,
    ):
        for host in lab.hosts.values():
            disk = data_disk(stack, host)
            host.run("mkdir", "-p", disk)
            host.run("mount", "-t", "tmpfs", "-o", "size=1g,mode=755", "data", disk)
        postgres = {"tuning": {"memory": f"{MEMORY >> 20}MB"}}
        stack.write({"postgres": postgres}, platform=platform(lab, *THREE))
        stack.up()
        yield lab, stack


@pytest.fixture
def lab(cluster: Cluster) -> Lab:
    return cluster[0]


@pytest.fixture
def stack(cluster: Cluster) -> Stack:
    """As before a drill's round, the agents forget earlier failovers: they allow only three."""
    _, stack = cluster
    stack.becomes_whole(300)
    groups = members(stack).groups
    DrilledAgents(groups, scope_of(groups)).prepare(time.sleep)
    return stack


def agents_log(lab: Lab, since: float) -> str:
    words = (
        "journalctl",
        "--output=cat",
        "--unit=pgstead_*_agent.service",
        f"--since=@{since:.0f}",
    )
    return "".join(host.run(*words).stdout for host in lab.hosts.values())


@contextmanager
def replaced(lab: Lab, stack: Stack, failure: str) -> Iterator[None]:
    """The block breaks the leader, and the agents depose it for that `failure`, losing no row."""
    leader, servers, began = stack.leader(), members(stack), time.time()
    others = [servers.api(name) for name in servers.postgres if name != leader]
    with writing(stack.dsn("--with-password", "--for", "libpq")) as ledger:
        ledger.goes_on()
        yield
        wait(lambda: any(api.leads() for api in others), deadline=60, what="a new leader")
        ledger.goes_on()
    log = agents_log(lab, began)
    assert f"the leader {leader} {failure}" in log, log
    assert f"deposed the leader {leader}" in log, log


@contextmanager
def computing(stack: Stack, host: Host) -> Iterator[None]:
    """The leader's agent reports load while the block runs."""
    endless = b"SELECT count(*) FROM (SELECT generate_series(1, 1e15::bigint)) AS numbers"
    dsn = stack.dsn("--with-password", "--direct")
    with ExitStack() as sessions, small_processor(host, 0.4):
        for _ in range(12):
            options = "-c client_connection_check_interval=500"
            session = psycopg.connect(dsn, connect_timeout=60, options=options)
            sessions.callback(session.close)
            session.pgconn.send_query(endless)
        keys = ("pgstead-host", "etcdctl", "get", "--prefix", "/")
        wait(
            lambda: bool(re.search('"busy": [1-9]', host.run(*keys).stdout)),
            deadline=60,
            what="a report of load",
        )
        yield


@contextmanager
def filled(stack: Stack, host: Host, leaving: int = 0) -> Iterator[None]:
    disk = data_disk(stack, host)
    host.run("sh", "-c", f"cp /dev/zero {disk}/ballast; truncate --size=-{leaving} {disk}/ballast")
    try:
        yield
    finally:
        host.run("rm", f"{disk}/ballast")


def test_queries_and_logins_cause_no_failover(lab: Lab, stack: Stack) -> None:
    began = time.time()
    with ExitStack() as small:
        for host in lab.hosts.values():
            small.enter_context(small_processor(host, 0.25))
        done = stack.run("drill", "--yes", "--fault", "overload", "--format", "json", code=None)
    assert done.returncode == 0, done.stderr
    (report,) = json.loads(done.stdout)["rounds"]
    assert (report["promotions"], report["rows"]["lost"]["count"]) == ([], 0)
    assert report["heard"] == [], "an agent suspected the leader, or closed it to clients"
    for host in lab.hosts.values():
        words = ("journalctl", "--output=cat", "--unit=pgstead_*", f"--since=@{began:.0f}")
        assert "backend primary has no server available" not in host.run(*words).stdout


def test_a_query_that_exhausts_the_memory_causes_no_failover(lab: Lab, stack: Stack) -> None:
    leader, host = leader_and_host(lab, stack)
    dsn, timeline = stack.dsn("--with-password"), members(stack).timeline(leader)
    with writing(dsn) as ledger:
        with little_memory(host, MEMORY) as group:
            use_up_the_memory(dsn)
            assert "oom_kill 0" not in (group / "memory.oom_control").read_text()
        ledger.goes_on()
    stack.becomes_whole(300)
    assert (stack.leader(), members(stack).timeline(leader)) == (leader, timeline)


def test_a_busy_leader_that_is_unplugged_is_silent(lab: Lab, stack: Stack) -> None:
    _, host = leader_and_host(lab, stack)
    with ExitStack() as broken:
        broken.enter_context(computing(stack, host))
        with replaced(lab, stack, "has been silent for 1 s"):
            host.unplug()
            broken.callback(host.plug_in)


def test_a_busy_leader_whose_postmaster_is_stuck_is_sick(lab: Lab, stack: Stack) -> None:
    _, host = leader_and_host(lab, stack)
    pid = host.run("head", "-1", f"{data_disk(stack, host)}/data/postmaster.pid").stdout.strip()
    with ExitStack() as broken:
        broken.enter_context(computing(stack, host))
        with replaced(lab, stack, "has kept clients waiting"):
            host.run("kill", "-STOP", pid)
            broken.callback(host.run, "kill", "-CONT", pid, code=None)


def test_a_busy_leader_that_loses_large_packets_is_sick(lab: Lab, stack: Stack) -> None:
    leader, host = leader_and_host(lab, stack)
    standbys = ", ".join(other.address for other in lab.hosts.values() if other.name != host.name)
    large = f"ip daddr {{ {standbys} }} meta length > 1400 drop"
    commit = "SELECT pg_logical_emit_message(true, '', repeat('x', 99999))"
    with ExitStack() as broken:
        broken.enter_context(computing(stack, host))
        with replaced(lab, stack, "has"):
            broken.enter_context(packet_rule(host, "output", large))
            with suppress(psycopg.Error):
                members(stack).execute(leader, f"SET synchronous_commit = local; {commit}")


def test_a_full_leader_gives_way_only_to_a_standby_with_ample_room(lab: Lab, stack: Stack) -> None:
    leader, host = leader_and_host(lab, stack)
    cramped, roomy = sorted(name for name in stack.roles() if name != leader)
    with ExitStack() as full:
        full.enter_context(filled(stack, host_of(lab, stack, cramped), leaving=100 << 20))
        with (
            replaced(lab, stack, "has a full disk"),
            filled(stack, host_of(lab, stack, roomy), leaving=100 << 20),
        ):
            full.enter_context(filled(stack, host))
            wait(
                lambda: any("its disk is full" in text for text in stack.status()["problems"]),
                deadline=60,
                what="the agents to see the full disk",
            )
            assert stack.leader() == leader
        assert stack.leader() == roomy
    stack.becomes_whole(300)
