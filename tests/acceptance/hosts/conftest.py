"""One cluster on three hosts, with timings that bear other tests beside it.

db1 is a bare Debian, on which `up` installs everything. The others have the packages already.
A test's change of the stack file stays for the next tests, so the third host may be the spare one.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import psycopg
import pytest

from support.hosts.__main__ import provide_command
from support.hosts.fixtures import hosts
from support.hosts.installed import prefer_older_packages
from support.hosts.lab import NETWORK, THREE, Host, Lab
from support.hosts.stacks import BARE, SPARE, VIRTUAL_IP, editing, own_sockets, platform
from support.ledger import writing
from support.members import members
from support.shared_cluster import shared_cluster
from support.stack import FEW_CHECKS, LONG_STALL, Stack, stack_in

TTL = 55
"""Seconds that a lease lasts: long enough for others to act first on a slow machine."""

CLUSTER = {
    "postgres": {
        "allowed_networks": [str(NETWORK)],
        "databases": {"archive": {"locale": "sv_SE.UTF-8", "extensions": ["hypopg"]}},
    },
    "load_balancer": {"virtual_ip": VIRTUAL_IP, "pooler": {"mode": "transaction"}},
    "timings": {"ttl": TTL, **FEW_CHECKS, **LONG_STALL},
}

JOBS = {"locale": "da_DK.UTF-8", "extensions": ["pg_cron", "pg_stat_statements"]}


@dataclass(frozen=True)
class Cluster:
    lab: Lab
    stack: Stack
    first_snapshot: dict[str, str]
    first_logins: dict[str, int]


@shared_cluster(seconds=300, keep_changes=True)
def cluster(folder: Path) -> Iterator[Cluster]:
    systems = dict.fromkeys((*THREE, SPARE), "bookworm")
    with hosts(systems, with_packages=systems.keys() - {BARE}) as lab, lab.inside():
        prefer_older_packages(lab.hosts[BARE])
        snapshot = lab.hosts[BARE].snapshot()
        has_power = f"flock --nonblock {lab.folder}/{{host}}/power true && echo off || echo on"
        power = {
            "state": f"sh -c '{has_power}'",
            "off": "hosts off {host}",
            "on": "hosts on {host}",
            "may_stop_everything": True,
        }
        environment = provide_command(lab) | own_sockets(lab)
        with stack_in(folder, "t-hosts", environment=environment, deadline=1200) as stack:
            stack.write(CLUSTER, platform=platform(lab, *THREE) | {"power": power})
            stack.up()
            yield Cluster(lab, stack, snapshot, {name: _logins(lab.hosts[name]) for name in THREE})


def _logins(host: Host) -> int:
    """How many connections its sshd has accepted."""
    return host.run("journalctl", "--unit=ssh", "--no-pager").stdout.count("Accepted publickey")


@pytest.fixture
def lab(cluster: Cluster) -> Lab:
    return cluster.lab


@pytest.fixture
def stack(cluster: Cluster) -> Stack:
    return cluster.stack


@pytest.fixture
def default_lease(stack: Stack) -> Iterator[None]:
    """For tests that wait until the leader's lease has ended."""
    servers = members(stack)
    patroni = servers.api(next(iter(servers.postgres)))
    timings, before = {"ttl": 20, "retry_timeout": 8, "loop_wait": 2}, patroni.config()
    patroni.patch_config(timings)
    yield
    patroni.patch_config({name: before[name] for name in timings})


@pytest.fixture
def jobs(stack: Stack) -> str:
    """The URI of a database with a job for every minute, which the running cluster gets once."""
    with editing(stack) as document:
        databases = document["cluster"]["postgres"]["databases"]
        is_new = "jobs" not in databases
        databases["jobs"] = JOBS
    if is_new:
        with writing(stack.dsn()):
            stack.up()
    uri = stack.dsn("--admin", "--database", "jobs")
    with psycopg.connect(uri) as client:
        client.execute("select cron.schedule('trial', '* * * * *', 'select 1')")
    return uri


@pytest.fixture
def first_snapshot(cluster: Cluster) -> dict[str, str]:
    """What was on the bare host before pgstead came."""
    return cluster.first_snapshot


@pytest.fixture
def first_logins(cluster: Cluster) -> dict[str, int]:
    """How often the first `up` logged in, by host."""
    return cluster.first_logins
