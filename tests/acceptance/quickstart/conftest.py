"""The quickstart's cluster, built by an `up` that is killed twice and run again.

Its machines are killed, frozen, cut off, added and removed.
"""

from collections.abc import Iterator
from pathlib import Path

from support.killed import assert_whole, killed_at
from support.shared_cluster import shared_cluster
from support.stack import QUICKSTART, Stack, stack_in


@shared_cluster()
def stack(folder: Path) -> Iterator[Stack]:
    machines = {f"{kind}-{number}" for kind in ("etcd", "postgres") for number in (1, 2, 3)}
    with stack_in(folder, "t-quickstart") as made:
        made.write(QUICKSTART)
        killed_at(made, "after machine.postgres-1: start postgres-1")
        killed_at(made, f"after postgres.{made.name}: roles and databases")
        made.up()
        assert_whole(made, {*machines, "load-balancer-1", "sentinel"})
        yield made
