"""Three hosts with poolers and a logical slot, whose handovers are disturbed."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from support.hosts.fixtures import hosts
from support.hosts.lab import THREE
from support.pooled_cluster import CLUSTER, PooledCluster, pooled_cluster
from support.s3 import WEED
from support.shared_cluster import shared_cluster
from support.stack import FEW_CHECKS, LONG_STALL


@shared_cluster(seconds=300)
def cluster(folder: Path) -> Iterator[PooledCluster]:
    if WEED is None:
        pytest.skip("weed (SeaweedFS) is not installed")
    postgres = CLUSTER["postgres"] | {"slots": {"copy": {"database": "app", "plugin": "pgoutput"}}}
    with (
        hosts(with_packages=THREE) as lab,
        lab.inside(),
        pooled_cluster(folder, lab, postgres=postgres, timings=FEW_CHECKS | LONG_STALL) as made,
    ):
        yield made
