"""The write outage when the leader's host fails: with pgstead's agents, and with Patroni alone."""

from __future__ import annotations

import time
from collections.abc import Iterator

from common import Effort
from figures import OURS, PEER, Sample

from support.agent_steps.commands import await_ready
from support.pooled_cluster import PooledCluster
from support.stack_edits import require

FAULTS = ("leader-dead", "leader-frozen")

REST = 20
"""Seconds after which the agents and load balancers of a healthy cluster poll less."""


def measure(cluster: PooledCluster, effort: Effort) -> Iterator[Sample]:
    for fault in FAULTS * effort.rounds:
        yield fault, OURS, write_outage(cluster, fault)
    require(cluster.stack, postgres={"agent": {"failover": False}})
    for fault in FAULTS * effort.rounds:
        cluster.healthy()
        yield fault, PEER, drill(cluster, fault)
    require(cluster.stack, postgres={"agent": None})


def write_outage(cluster: PooledCluster, fault: str) -> float:
    """The fault hits a cluster that polls as slowly as it does in daily use."""
    cluster.healthy()
    await_ready(cluster.stack)
    time.sleep(REST)
    return drill(cluster, fault)


def drill(cluster: PooledCluster, fault: str) -> float:
    """The command fails if a confirmed row is lost."""
    (done,) = cluster.stack.json("drill", "--fault", fault, "--yes")["rounds"]
    return float(done["write_outage"])
