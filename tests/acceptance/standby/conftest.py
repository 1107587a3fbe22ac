"""A leader and one standby, whose data is damaged or which does not start."""

from collections.abc import Iterator
from pathlib import Path

from support import standby
from support.shared_cluster import shared_cluster
from support.stack import Stack, stack_in


@shared_cluster(keep_changes=True)
def stack(folder: Path) -> Iterator[Stack]:
    """A test that needs a kind of replication asks for it with `standby.replicate`."""
    standby.install_programs(folder)
    with stack_in(folder, "t-standby") as made:
        standby.write(made, synchronous=False)
        made.up()
        yield made
