"""When a pool is too large for cancel requests, and what lets them through."""

from __future__ import annotations

from pgstead.agent.pooler.cancel_requests import holds_cancels, settings_for_cancels
from pgstead.agent.pooler.pool_sizes import PER_DATABASE, PER_ROLE, SIZE


def pool(role: str, database: str, connections: int) -> dict[str, str]:
    return {"user": role, "database": database, "sv_active": str(connections)}


def test_only_a_pool_of_about_twice_the_size_holds_them() -> None:
    assert not holds_cancels([pool("shop", "shop", 38), pool("till", "till", 0)], 20)
    assert holds_cancels([pool("shop", "shop", 40)], 20)
    assert holds_cancels([pool("shop", "shop", 2)], 1)


def test_the_limit_comes_first_and_spares_most_pools_their_unused_connections() -> None:
    one_role = [pool("shop", "north", 54), pool("shop", "south", 1)]
    one_database = [pool("shop", "all", 54), pool("till", "all", 1)]
    assert list(settings_for_cancels(one_role).items()) == [(PER_DATABASE, "1"), (SIZE, "55")]
    assert list(settings_for_cancels(one_database).items()) == [(PER_ROLE, "1"), (SIZE, "55")]
