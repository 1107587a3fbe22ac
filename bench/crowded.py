"""A crowded cluster on three hosts, which grows from a small size to a large one.

Each tenant has a database, its owner and a reader with a grant. All clients use the pooler of the
first host, as libpq does with a list of hosts. The hosts are the tests' own, and the stack has
alerts and the default timings, but no backups. Each part prints its figures when it is done.
"""

from __future__ import annotations

import argparse
import os
import resource
import secrets
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from pathlib import Path
from subprocess import TimeoutExpired
from typing import NamedTuple

import psutil
import psycopg
from crowded_clients import BUSY, TABLE, Crowd, Noticed
from failover import Cluster, agent_megabytes, processor_shares
from measures import ROOT, Measure, keep, note, ratio, show
from psycopg.conninfo import make_conninfo

from pgstead.errors import PgsteadError

sys.path.append(str(ROOT / "tests"))
from support.agent_steps.commands import await_ready
from support.hosts.installed import system_with_packages
from support.hosts.lab import GATEWAY, THREE, Host, running, why_not
from support.hosts.stacks import own_sockets, platform
from support.pooled_cluster import CLUSTER, PooledCluster
from support.stack import COMMAND, Stack
from support.stack_edits import edit
from support.webhook import webhook

PARTS = ("plan", "tenant", "agents", "switchover", "failover")
PERCENT, MEGABYTES = 5, 80

SLOWER, COSTLIER = 2, 1.2
"""The limits at the large size: times the small one's waits, and times its cost for each tenant."""

WARM_UP = 10
"""Seconds of writes after which the pools have as many connections as they will keep."""


class Size(NamedTuple):
    """The tables and clients are those of all databases together."""

    databases: int
    tables: int
    clients: int


@dataclass(frozen=True)
class Wanted:
    """The part `agents` takes `watch` seconds. An idle client writes every `pause` seconds."""

    sizes: Sequence[Size] = (Size(20, 3_000, 200), Size(200, 30_000, 2_000))
    parts: Sequence[str] = PARTS
    switchovers: int = 3
    failovers: int = 1
    watch: int = 60
    pause: int = 60
    in_memory: bool = False


class CrowdedCluster:
    """The cluster with its tenants. `front` is the host to which all clients connect."""

    def __init__(self, cluster: PooledCluster) -> None:
        self.cluster, self.stack = cluster, cluster.stack
        self.front = cluster.host("postgres-1")
        self.tenants: list[str] = []
        self._password = secrets.token_hex(16)

    def dsn(self, way: str, tenant: str) -> str:
        login = {"user": tenant, "dbname": tenant, "password": self._password}
        return make_conninfo(self.cluster.strings[way], host=self.front.address, **login)

    def declare(self, tenants: Sequence[str]) -> None:
        """Add them to the stack file."""
        owners = {name: {"password": self._password} for name in tenants}
        readers = {f"{name}_reader": {} for name in tenants}
        databases = {name: {"grants": {f"{name}_reader": "read"}} for name in tenants}
        edit(self.stack, postgres={"roles": owners | readers, "databases": databases})

    def grow(self, size: Size) -> None:
        """Add tenants, each with its share of the tables. Every third table has a sequence."""
        added = [f"tenant{number}" for number in range(len(self.tenants), size.databases)]
        began = time.monotonic()
        self.declare(added)
        self.stack.up()
        note(f"crowded: {size.databases} databases after {time.monotonic() - began:.0f} s")
        keys = ("serial", "int", "int")
        statements = [TABLE] + [
            f"CREATE TABLE table{number} (id {keys[number % 3]} PRIMARY KEY, amount int)"
            for number in range(1, size.tables // size.databases)
        ]

        def fill(tenant: str) -> None:
            with psycopg.connect(self.dsn("balanced", tenant)) as connection:
                for first in range(0, len(statements), 200):  # each table takes several locks
                    connection.execute(";".join(statements[first : first + 200]))
                    connection.commit()

        with ThreadPoolExecutor(2) as pool:
            list(pool.map(fill, added))
        self.tenants += added
        note(f"crowded: {size.tables:,} tables after {time.monotonic() - began:.0f} s")

    def healthy(self) -> list[str]:
        """Switch on a host that a failover has left off. Returns the members, the leader first."""
        for host in self.cluster.lab.hosts.values():
            if host.first is None:
                host.power_on()
                host.wait_until_up()
        self.stack.becomes_whole(900)  # crash recovery and a rewind visit every file
        roles = self.stack.roles()
        return sorted(roles, key=lambda member: roles[member] != "leader")

    def switch_over(self, standbys: Sequence[str]) -> str:
        """To one that is not on the clients' host, so that a failover can follow. Returns it."""
        successor = next(name for name in standbys if self.cluster.host(name) != self.front)
        self.stack.run("switchover", "--to", successor, "--yes")
        return successor


@contextmanager
def crowded_cluster(wanted: Wanted) -> Iterator[CrowdedCluster]:
    """Its limits fit the largest size from the start, so that growing restarts nothing."""
    with (
        running(
            dict.fromkeys(THREE, system_with_packages("trixie")), on_disk=not wanted.in_memory
        ) as lab,
        lab.inside(),
        tempfile.TemporaryDirectory(prefix="pgstead-bench-") as folder,
        webhook(GATEWAY) as hook,
    ):
        Path(folder, "home").mkdir()
        stack = Stack(Path(folder), "shop", environment=own_sockets(lab), deadline=1800)
        stack.write(CLUSTER, platform=platform(lab, *THREE), alerts={"webhook": hook.url})
        largest = wanted.sizes[-1]
        edit(
            stack,
            postgres={"parameters": {"max_connections": largest.databases + 100}},
            load_balancer={"pooler": {"max_clients": 2 * largest.clients}},
        )
        stack.up()
        ways = {"pooled": ["--pooled"], "balanced": []}
        strings = {way: stack.dsn("--for", "libpq", *words) for way, words in ways.items()}
        yield CrowdedCluster(PooledCluster(lab, stack, strings))


def postmaster_of(host: Host) -> psutil.Process:
    """Parents come before their children in this list."""
    children = psutil.Process(host.first).children(recursive=True)
    return next(child for child in children if child.name() == "postgres")


def command_cost(crowded: CrowdedCluster, what: str, *words: str) -> list[Measure]:
    """The processor time of a command, and of the leader's sessions meanwhile."""
    postmaster = postmaster_of(crowded.cluster.host(crowded.healthy()[0]))

    def used() -> tuple[float, float]:
        here, there = resource.getrusage(resource.RUSAGE_CHILDREN), postmaster.cpu_times()
        sessions = there.children_user + there.children_system
        for child in postmaster.children():  # a pool's connection may end meanwhile
            with suppress(psutil.NoSuchProcess):
                sessions += sum(child.cpu_times()[:2]) if "tenant" in str(child.cmdline()) else 0
        return here.ru_utime + here.ru_stime, sessions

    before = used()
    crowded.stack.run(*words, command=COMMAND)
    here, there = (after - earlier for after, earlier in zip(used(), before, strict=True))
    return [
        Measure(f"{what}: processor time of the command", (here,)),
        Measure(f"{what}: processor time of the leader's sessions", (there,)),
    ]


def error_count(what: str, rounds: Sequence[Noticed], limit: int | None) -> Measure:
    errors = Counter(error for noticed in rounds for error in noticed.errors)
    for message, times in errors.most_common(5):
        note(f"crowded: {what}, {times} times: {message}")
    return Measure(f"{what}: errors of clients", (errors.total(),), "", limit)


def waits(what: str, rounds: Sequence[Noticed], errors: int | None) -> list[Measure]:
    return [
        Measure(f"{what}: write outage", tuple(noticed.outage for noticed in rounds)),
        Measure(f"{what}: longest wait", tuple(noticed.longest_wait for noticed in rounds)),
        error_count(what, rounds, errors),
    ]


def agents(crowded: CrowdedCluster, crowd: Crowd, seconds: int) -> list[Measure]:
    """The services and the clients themselves, while the clients write."""
    cluster = Cluster(crowded.stack.file)
    crowded.healthy()
    with crowd.writing(WARM_UP) as noticed, ThreadPoolExecutor() as pool:
        began = time.process_time()
        hosts = list(pool.map(lambda host: processor_shares(cluster, host, seconds), cluster.hosts))
        clients = 100 * (time.process_time() - began) / seconds
    busiest = {name: max(host.get(name, 0) for host in hosts) for name in sorted(hosts[0])}
    return [
        Measure("under writes: the busiest agent", (busiest.pop("agent"),), "%", PERCENT),
        Measure("under writes: the largest agent", (agent_megabytes(cluster),), "MB", MEGABYTES),
        *(Measure(f"under writes: the busiest {name}", (busiest[name],), "%") for name in busiest),
        Measure("under writes: all clients", (clients,), "%"),
        Measure("under writes: load average", (os.getloadavg()[0],), ""),
        error_count("under writes", [noticed], 0),
    ]


def switchover(crowded: CrowdedCluster, crowd: Crowd) -> Noticed:
    standbys = crowded.healthy()[1:]
    with crowd.writing(WARM_UP) as noticed:
        crowded.switch_over(standbys)
    return noticed


def failover(crowded: CrowdedCluster, crowd: Crowd) -> Noticed:
    """The leader's host loses power. It stays off until another part needs it."""
    leader, *standbys = crowded.healthy()
    if crowded.cluster.host(leader) == crowded.front:
        leader = crowded.switch_over(standbys)
        crowded.healthy()
    await_ready(crowded.stack)
    host = crowded.cluster.host(leader)
    with crowd.writing(WARM_UP) as noticed:
        host.unplug()  # else the shared kernel would close its connections
        host.power_off()
    return noticed


def parts(crowded: CrowdedCluster, size: Size, wanted: Wanted) -> Iterator[list[Measure]]:
    """`agents` is early, so that autovacuum has visited the new databases before `plan` runs."""
    crowded.healthy()
    crowded.grow(size)
    dsns = [crowded.dsn("pooled", tenant) for tenant in crowded.tenants]
    needs_clients = {"agents", "switchover", "failover"}.intersection(wanted.parts)
    crowd = Crowd(dsns, size.clients if needs_clients else 0, wanted.pause)
    with crowd.connected():
        if "agents" in wanted.parts:
            yield agents(crowded, crowd, wanted.watch)
        if "plan" in wanted.parts:
            yield command_cost(crowded, "plan", "plan")
        if "tenant" in wanted.parts:
            crowded.declare([f"added_to_{size.databases}"])
            yield command_cost(crowded, "up adds a tenant", "up", "--yes")
        if "switchover" in wanted.parts:
            rounds = [switchover(crowded, crowd) for _ in range(wanted.switchovers)]
            yield waits("switchover", rounds, errors=0)
        if "failover" in wanted.parts:
            rounds = [failover(crowded, crowd) for _ in range(wanted.failovers)]
            yield waits("failover", rounds, errors=None)
    if confirmed := sum(len(client.confirmed) for client in crowd.clients):
        yield [Measure(f"rows lost of {confirmed:,}", (crowd.lost_rows(),), "", 0)]


def growth(small: Sequence[Measure], large: Sequence[Measure], times: float) -> list[Measure]:
    """The ratios of the waits and of the commands' costs, for so many `times` the databases."""
    before = {measure.what: measure for measure in small if measure.unit == "s" and measure.median}
    return [
        ratio(
            f"crowded, large to small, {measure.what}",
            measure,
            before[measure.what],
            COSTLIER * times if "processor time" in measure.what else SLOWER,
        )
        for measure in large
        if measure.what in before
    ]


def measure(wanted: Wanted | None = None) -> list[Measure]:
    """All of it; nothing where there can be no hosts. A failure keeps the figures before it."""
    wanted, found = wanted or Wanted(), []
    if reason := why_not():
        note(f"crowded: skipped, {reason}")
        return []
    by_size: dict[Size, list[Measure]] = {size: [] for size in wanted.sizes}
    try:
        with crowded_cluster(wanted) as crowded:
            for size in wanted.sizes:
                for part in parts(crowded, size, wanted):
                    by_size[size] += part
                    name = f"{size.databases} databases"
                    found += (replace(each, what=f"{name}, {each.what}") for each in part)
                    show(found[-len(part) :])
                    sys.stdout.flush()
    except (AssertionError, PgsteadError, TimeoutExpired, psycopg.Error) as error:
        note(f"crowded: FAILED {error}")
        found.append(Measure("crowded: runs that failed", (1,), "", 0))
    small, large = wanted.sizes[0], wanted.sizes[-1]
    if small != large:
        found += growth(by_size[small], by_size[large], large.databases / small.databases)
    return found


def size_of(text: str) -> Size:
    numbers = text.split(",")
    if len(numbers) == len(Size._fields) and all(map(str.isdecimal, numbers)):
        size = Size(*map(int, numbers))
        if 0 < size.databases <= size.tables and size.clients >= BUSY:
            return size
    raise argparse.ArgumentTypeError(
        f"{text} is not DATABASES,TABLES,CLIENTS, with a table for each database and {BUSY} clients"
    )


def main() -> None:
    parser, usual = argparse.ArgumentParser(description=__doc__), Wanted()
    parser.add_argument("sizes", nargs="*", type=size_of, metavar="DATABASES,TABLES,CLIENTS")
    parser.add_argument("--only", action="append", choices=PARTS, help="a part; by default all")
    parser.add_argument(
        "--in-memory", action="store_true", help="keep the hosts' files off the disk"
    )
    for name, words in (
        ("switchovers", "rounds at each size"),
        ("failovers", "rounds at each size"),
        ("watch", "seconds for which the agents are measured"),
        ("pause", "seconds between two writes of an idle client"),
    ):
        parser.add_argument(f"--{name}", type=int, default=getattr(usual, name), help=words)
    given = vars(parser.parse_args())
    sizes, only = sorted(set(given.pop("sizes") or usual.sizes)), given.pop("only") or PARTS
    if too_small := [name for name, value in given.items() if name != "in_memory" and value < 1]:
        parser.error(f"--{too_small[0]} must be at least 1; --only leaves parts out")
    measures = measure(Wanted(sizes, only, **given))
    show(measures)
    keep(measures)


if __name__ == "__main__":
    main()
