"""A standalone server with a pooler; each test writes the roles and databases that it needs."""

from collections.abc import Iterator
from pathlib import Path

from support import single_server
from support.shared_cluster import shared_cluster
from support.stack import Stack, stack_in


@shared_cluster(keep_changes=True)
def stack(folder: Path) -> Iterator[Stack]:
    with stack_in(folder, "t-single") as made:
        single_server.write(made)
        made.up()
        assert made.plan() == {}
        yield made
