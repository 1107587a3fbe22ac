"""All of etcd is down: Patroni's failsafe mode keeps the leader while all members answer."""

from __future__ import annotations

from pgstead.drills.faults import selection
from pgstead.drills.faults.machines import dead

MINUTE = 60.0


FAULTS = (
    dead(
        "etcd-down",
        "all of etcd down for a minute",
        lambda cluster: cluster.etcd,
        selection.no_etcd,
        hold=MINUTE,
    ),
    dead(
        "etcd-and-replica-down",
        "all of etcd and a replica down for a minute",
        lambda cluster: (*cluster.etcd, selection.replica(cluster)),
        selection.no_etcd,
        selection.too_few_standbys,
        hold=MINUTE,
    ),
)
