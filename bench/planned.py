"""What pooled clients that never retry notice of planned work, by pgstead and by patronictl.

The clients are those of `tests/support/strict_clients.py`, which also look for lost rows.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial

from common import Effort
from figures import OURS, PEER, Sample

from support.pooled_cluster import PooledCluster
from support.stack_edits import edit
from support.strict_clients import Clients

CONNECTIONS = 300
"""More than the default. A lower `max_connections` would restart the leader."""


def switchovers(cluster: PooledCluster, effort: Effort) -> Iterator[Sample]:
    ways = {
        OURS: partial(cluster.stack.run, "switchover", "--yes"),
        PEER: partial(switch_by_hand, cluster),
    }
    for _ in range(effort.rounds):
        for side, work in ways.items():
            clients = observed(cluster, work)
            yield "switchover", side, clients.pooled_pause
            yield "switchover-errors", side, len(clients.pooled_errors)


def restarts(cluster: PooledCluster, effort: Effort) -> Iterator[Sample]:
    for number in range(effort.rounds):
        edit(cluster.stack, postgres={"parameters": {"max_connections": CONNECTIONS + number}})
        yield "restart", OURS, observed(cluster, cluster.stack.up).pooled_pause
        yield "restart", PEER, observed(cluster, partial(restart_by_hand, cluster)).pooled_pause


def observed(cluster: PooledCluster, work: Callable[[], object]) -> Clients:
    """The clients, from before the work until another member leads and the cluster is healthy."""
    former = cluster.healthy()[0]
    with cluster.clients() as clients:
        work()
        cluster.await_other_leader(former)
    return clients


def switch_by_hand(cluster: PooledCluster) -> None:
    """In synchronous mode, Patroni needs no candidate."""
    patronictl(cluster, "switchover")


def restart_by_hand(cluster: PooledCluster) -> None:
    """The standbys one by one. The switchover then restarts the leader."""
    for standby in cluster.healthy()[1:]:
        patronictl(cluster, "restart", cluster.stack.name, standby)
        cluster.healthy()
    patronictl(cluster, "switchover")


def patronictl(cluster: PooledCluster, *words: str) -> None:
    """On the leader's host. It exits with 0 after most failures, too."""
    done = cluster.host(cluster.stack.leader()).run("pgstead-host", "patronictl", *words, "--force")
    if "Success" not in done.stdout:
        raise RuntimeError(f"patronictl {words[0]} failed:\n{done.stdout}{done.stderr}")
