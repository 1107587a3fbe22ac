"""A migration that locks a table in each of several tenants' databases shuts nobody else out."""

from __future__ import annotations

import psycopg
import pytest

from support.locked_tenants import locked_tenants, made_by_hand
from support.stack import Stack

pytestmark = [pytest.mark.real, pytest.mark.exhaustive, pytest.mark.timeout(2400)]


def test_locked_tenants_leave_room_and_can_cancel(stack: Stack) -> None:
    """Only the pooler limits roles that are made by hand, and the first is its only client."""
    names = [f"locked{number}" for number in range(6)]
    direct, pooled = stack.dsn("--admin"), stack.dsn("--pooled")
    with (
        made_by_hand(direct, [pooled], names),
        locked_tenants(direct, [pooled], names[:1], names[1:2], names[2:], clients=40) as locked,
    ):
        assert locked.waiting(role=names[0]) < 36 < locked.waiting() < 70
        locked.cancel_first()
        with psycopg.connect(pooled) as other:
            assert other.execute("SELECT 1").fetchone() == (1,)
