"""All of etcd is down: Patroni's failsafe mode keeps the leader while all members answer."""

from __future__ import annotations

from pgstead.drills.cluster import DrilledCluster
from pgstead.drills.faults import selection
from pgstead.drills.faults.machines import Dead

MINUTE = 60.0


def _no_replica(cluster: DrilledCluster) -> str | None:
    return selection.no_etcd(cluster) or selection.too_few_standbys(cluster)


FAULTS = (
    Dead(
        "etcd-down",
        "all of etcd down for a minute",
        lambda cluster: cluster.etcd,
        selection.no_etcd,
        MINUTE,
    ),
    Dead(
        "etcd-and-replica-down",
        "all of etcd and a replica down for a minute",
        lambda cluster: (*cluster.etcd, selection.replica(cluster)),
        _no_replica,
        MINUTE,
    ),
)
