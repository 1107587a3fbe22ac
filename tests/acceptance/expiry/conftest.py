"""The cluster that is left alone for years."""

from collections.abc import Iterator
from pathlib import Path

from support import back_then
from support.shared_cluster import shared_cluster
from support.stack import SMALL, Stack, stack_in


@shared_cluster(keep_changes=True)
def stack(folder: Path) -> Iterator[Stack]:
    """Its authority is five years old, so that it can have signed certificates that expired."""
    with stack_in(folder, "t-expiry") as made:
        made.write({**SMALL, "load_balancer": {"members": 1, "pooler": {}}})
        back_then.run(made, 5 * back_then.YEAR, back_then.authority)
        made.up()
        yield made
