"""One PostgreSQL 15 and one cluster of three members of 17, which each test gets empty."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from support.imports import Sides, empty_sides
from support.shared_cluster import shared_cluster


@shared_cluster()
def servers(folder: Path) -> Iterator[Sides]:
    with empty_sides(folder, members=3) as made:
        yield made


@pytest.fixture
def sides(servers: Sides) -> Iterator[Sides]:
    """Both servers. Afterwards the import is ended, and new databases and roles are dropped."""
    servers.stack.environment["PGSTEAD_SOURCE"] = servers.source.uri()
    with servers.cleaned():
        yield servers
