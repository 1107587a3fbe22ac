"""A cluster with agents, whose alerts go to a command."""

from collections.abc import Iterator
from pathlib import Path

from support.shared_cluster import shared_cluster
from support.stack import SMALL, Stack, stack_in

COMMAND = "cd '{}' && test ! -e broken && {{ echo \"$PGSTEAD_ALERT\" && cat; }} >> told"
"""It writes to the file `told` in its folder, and fails while there is a file `broken`."""


@shared_cluster(keep_changes=True)
def cluster(folder: Path) -> Iterator[Stack]:
    """On this computer, a machine has an agent only with a task, such as that for logical slots."""
    desk = folder / "desk"
    desk.mkdir()
    desk.chmod(0o777)
    folder.chmod(0o755)
    postgres = {"members": 2, "parameters": {"wal_level": "logical"}}
    with stack_in(folder, "t-watched") as made:
        made.write({**SMALL, "postgres": postgres}, alerts={"command": COMMAND.format(desk)})
        made.up()
        yield made
