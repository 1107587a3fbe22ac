"""The newest backup is restored and checked beside the leader's data, while clients write."""

from __future__ import annotations

import time

from pgstead.clusters.backups import calls
from pgstead.clusters.backups.full_wal import has_backups
from pgstead.drills.cluster import DrilledCluster
from pgstead.drills.faults.damage import SingleFault, Struck, strike
from pgstead.errors import NotReady


def _no_backups(cluster: DrilledCluster) -> str | None:
    return None if has_backups(cluster.machines[cluster.leader]) else "there are no backups"


def _verify(cluster: DrilledCluster) -> Struck:
    """What `pgstead backup --verify` does where no standby can; returns when the copy is gone."""
    began = time.monotonic()
    found = calls.ask(cluster.platform, cluster.leader, "verify", timeout=calls.LONGEST)
    said = [line for line in found["said"].splitlines() if line.strip()]
    if found["skipped"]:
        raise NotReady(f"the newest backup was not checked: {found['said']}")
    if not found["ok"]:
        raise NotReady(f"the newest backup could not be restored: {''.join(said[-1:])}")
    if found.get("damaged"):
        raise NotReady(f"the newest backup has corruption in {', '.join(found['damaged'])}")
    what = "; ".join((f"restored a backup beside {cluster.leader}", *said[:1]))
    return strike(cluster, what, lambda: began)


FAULTS = (
    SingleFault(
        "restore", "a backup restored and checked beside the leader's data", _verify, [_no_backups]
    ),
)
