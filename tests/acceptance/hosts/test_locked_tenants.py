"""A migration that locks a table in each of several tenants' databases shuts nobody else out."""

from __future__ import annotations

from collections.abc import Iterator

import psycopg
import pytest

from support.locked_tenants import LOGIN, locked_tenants
from support.stack import Stack

pytestmark = [pytest.mark.real, pytest.mark.timeout(2400)]


@pytest.fixture
def names(stack: Stack) -> Iterator[list[str]]:
    """Of roles and databases that are made by hand, so that only the pooler limits them."""
    names = [f"locked{number}" for number in range(6)]
    with psycopg.connect(stack.dsn("--admin"), autocommit=True) as admin:
        for name in names:
            admin.execute(f"CREATE ROLE {name} LOGIN PASSWORD '{LOGIN['password']}'".encode())
            admin.execute(f"CREATE DATABASE {name} STRATEGY file_copy".encode())
        yield names
        for name in names:
            admin.execute(f"DROP DATABASE {name} (FORCE)".encode())
            admin.execute(f"DROP ROLE {name}".encode())


def test_locked_tenants_leave_room_and_can_cancel(stack: Stack, names: list[str]) -> None:
    pooled, groups = stack.dsn("--pooled"), (names[:1], names[1:2], names[2:])
    with (
        psycopg.connect(pooled),  # else the first would count as the only application
        locked_tenants(stack.dsn("--admin"), [pooled], *groups, clients=40) as locked,
    ):
        assert locked.waiting(role=names[0]) < 36 < locked.waiting() < 70
        locked.cancel_first()
        with psycopg.connect(pooled) as other:
            assert other.execute("SELECT 1").fetchone() == (1,)
