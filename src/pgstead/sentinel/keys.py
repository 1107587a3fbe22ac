"""Parses what Patroni and the sentinels wrote into etcd. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace

from pgstead.agent.daemon.holds import held_machines
from pgstead.agent.failover.cluster import cluster_state
from pgstead.agent.failover.decision import failover_report
from pgstead.clients.etcd import KeyValue
from pgstead.errors import ClientError
from pgstead.sentinel.observation import Dcs, Lease

FENCED = "fenced/"


def parse(patroni: Mapping[str, KeyValue], own: Mapping[str, KeyValue]) -> Dcs:
    """Parse Patroni's keys and the sentinels' `own`, both without their prefixes.

    Raises `ClientError` if the dynamic configuration is missing or unreadable.
    """
    cluster = cluster_state(patroni)
    if cluster is None:
        raise ClientError("cannot read Patroni's dynamic configuration in etcd")
    leader = cluster.leader.member if cluster.leader else ""
    return Dcs(
        **vars(cluster),
        active_sentinel=own["acting"].value if "acting" in own else "",
        leader_busy=bool(failover_report(patroni, leader).get("busy")),
        resting="resting" in own,
        fenced={
            name.removeprefix(FENCED): note.value
            for name, note in own.items()
            if name.startswith(FENCED)
        },
        held_machines=frozenset(held_machines(patroni)),
    )


def with_lease(dcs: Dcs, lease: Lease | None) -> Dcs:
    """A copy of `dcs` with the leader's lease."""
    return replace(dcs, lease=lease)
