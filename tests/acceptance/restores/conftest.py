"""A cluster of one member with a first backup, a subscriber's slot, a database and two roles."""

import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from support.backups import backed_up
from support.memory import stack_in_memory
from support.restores import CONTENT, write_member
from support.shared_cluster import shared_cluster
from support.stack import Stack


@shared_cluster(keep_changes=True)
def stack(_folder: Path) -> Iterator[Stack]:
    if shutil.which("pgbackrest") is None:
        pytest.skip("pgbackrest is not installed")
    with stack_in_memory("t-restores") as made:
        write_member(made, **CONTENT)
        made.up()
        backed_up(made)
        yield made
