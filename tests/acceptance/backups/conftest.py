"""A cluster of two members with a first backup, and without a load balancer or a sentinel."""

import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from support.backups import backed_up, execute
from support.memory import beside_file, stack_in_memory
from support.shared_cluster import shared_cluster
from support.stack import SMALL, Stack


@shared_cluster(keep_changes=True)
def stack(_folder: Path) -> Iterator[Stack]:
    if shutil.which("pgbackrest") is None:
        pytest.skip("pgbackrest is not installed")
    with stack_in_memory("t-backup") as made:
        cluster = {**SMALL, "load_balancer": {"members": 0}}
        made.write(
            cluster,
            platform=beside_file(made),
            backup={"verify": False},
            sentinel={"enabled": False},
        )
        made.up()
        backed_up(made)
        yield made


@pytest.fixture
def uri(stack: Stack) -> str:
    """The application's database, without the tables of earlier tests."""
    dsn = stack.dsn()
    if tables := execute(dsn, "SELECT tablename FROM pg_tables WHERE schemaname = 'public'"):
        execute(dsn, f"DROP TABLE {', '.join(tables)}")
    return dsn
