"""The newest backup is restored and checked beside the leader's data, while clients write."""

from __future__ import annotations

import time
from dataclasses import dataclass, replace

from pgstead.clusters.backups import calls
from pgstead.clusters.backups.full_wal import has_backups
from pgstead.drills.cluster import DrilledCluster
from pgstead.drills.faults.damage import Struck, ending, strike
from pgstead.errors import NotReady

LONGEST = calls.LONGEST
"""Seconds for a copy of all data."""


@dataclass(frozen=True, slots=True)
class Restore:
    """What `pgstead backup --verify` does where no standby can."""

    name: str = "restore"
    title: str = "a backup restored and checked beside the leader's data"

    def refused(self, cluster: DrilledCluster) -> str | None:
        return None if has_backups(cluster.machines[cluster.leader]) else "there are no backups"

    def strike(self, cluster: DrilledCluster) -> Struck:
        """Restore it; returns when the copy was checked and is gone."""
        began = time.monotonic()
        said: list[str] = []

        def verify() -> None:
            found = calls.ask(cluster.platform, cluster.leader, "verify", timeout=LONGEST)
            said.extend(line for line in found["said"].splitlines() if line.strip())
            if found["skipped"]:
                raise NotReady(f"the newest backup was not checked: {found['said']}")
            if not found["ok"]:
                raise NotReady(f"the newest backup could not be restored: {''.join(said[-1:])}")
            if found.get("damaged"):
                raise NotReady(f"the newest backup has corruption in {', '.join(found['damaged'])}")

        struck = strike(cluster, f"restored a backup beside {cluster.leader}", ending(verify))
        return replace(struck, at=began, what="; ".join((struck.what, *said[:1])))


FAULTS = (Restore(),)
