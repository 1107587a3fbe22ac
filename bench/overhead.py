"""What the agent costs an idle host, and what the parts of a cluster cost a client."""

from __future__ import annotations

import re
import time
from collections.abc import Iterator
from operator import itemgetter
from pathlib import Path

import psutil
from common import Effort
from failover import REST
from figures import OURS, PEER, Sample
from pgbench import CONNECTIONS, READS, WRITES, Server, alternating, filled
from psycopg.conninfo import make_conninfo

from pgstead.agent.activity.task import SAMPLER_PROCESS
from support.hosts.lab import Host
from support.pooled_cluster import PooledCluster

IDLE_SECONDS = 300
"""So long that the rarest of the agent's regular programs counts once."""

SECONDS = 2
"""For which each way runs in a round."""

SERVICES = {OURS: "agent", PEER: "patroni"}


def idle(cluster: PooledCluster, effort: Effort) -> Iterator[Sample]:
    """Each figure is that of the host on which it is largest."""
    cluster.healthy()
    time.sleep(REST)
    hosts, seconds = list(cluster.lab.hosts.values()), effort.size(IDLE_SECONDS)
    units = {side: [unit(host, name) for host in hosts] for side, name in SERVICES.items()}
    for _ in range(effort.rounds):
        before = {each: processor_seconds(each) for side in units for each in units[side]}
        time.sleep(seconds)
        for side, found in units.items():
            used = max(processor_seconds(each) - before[each] for each in found)
            yield "idle-processor", side, 100 * used / seconds
            yield "idle-memory", side, max(map(megabytes, found))


def unit(host: Host, service: str) -> Path:
    """The cgroup of a service."""
    services = Path(f"/proc/{host.first}/root/sys/fs/cgroup/system.slice")
    (found,) = services.glob(f"pgstead_*_{service}.service")
    return found


def processor_seconds(cgroup: Path) -> float:
    """It includes the programs that the service starts."""
    return int(re.findall(r"usage_usec (\d+)", (cgroup / "cpu.stat").read_text())[0]) / 1e6


def megabytes(cgroup: Path) -> float:
    """The resident memory of the service's oldest process, and of the agent's sampler."""
    pids = (cgroup / "cgroup.procs").read_text().split()
    processes = psutil.process_iter(["name", "create_time", "memory_info"])
    found = [each.info for each in processes if str(each.pid) in pids]
    oldest = min(found, key=itemgetter("create_time"))
    samplers = [each for each in found if each["name"] == SAMPLER_PROCESS]
    return sum(each["memory_info"].rss for each in (oldest, *samplers)) / 1e6


def throughput(cluster: PooledCluster, effort: Effort) -> Iterator[Sample]:
    direct = cluster.stack.dsn("--for", "libpq", "--direct")
    leader = cluster.host(cluster.healthy()[0]).address
    direct = make_conninfo(direct, host=leader, port=5432)
    ways = {"direct": Server(direct)} | {
        way: Server(cluster.strings[way]) for way in ("balanced", "pooled")
    }
    unconfirmed = Server(make_conninfo(direct, options="-csynchronous_commit=local"))
    with filled(ways["direct"], effort):
        for _ in range(effort.rounds):
            reads = alternating(ways, READS, SECONDS)
            for way in ("balanced", "pooled"):
                yield way, OURS, reads[way]
                yield way, PEER, reads["direct"]
            yield "connections", OURS, ways["pooled"].rate(CONNECTIONS, SECONDS)
            yield "connections", PEER, ways["direct"].rate(CONNECTIONS, SECONDS)
            yield "synchronous", OURS, ways["direct"].rate(WRITES, 2 * SECONDS)
            yield "synchronous", PEER, unconfirmed.rate(WRITES, 2 * SECONDS)
