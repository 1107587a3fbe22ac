"""The quickstart's cluster, whose machines are killed, frozen and cut off."""

from collections.abc import Iterator
from pathlib import Path

from support.shared_cluster import shared_cluster
from support.stack import QUICKSTART, Stack, stack_in


@shared_cluster()
def stack(folder: Path) -> Iterator[Stack]:
    with stack_in(folder, "t-faults") as made:
        made.write(QUICKSTART)
        made.up()
        yield made
