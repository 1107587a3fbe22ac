"""Which busy pools give connections back, and how many."""

from __future__ import annotations

from pgstead.agent.pooler.pool_sizes import PER_ROLE, RESERVE, SIZE, pool_sizes
from pgstead.agent.pooler.room import Room
from pgstead.agent.pooler.shortages import databases_to_reconnect, shortages

ROOM = Room(limit=84, others=9, is_shared=True)
"""A pooler may take 65 of the 75 that are left."""

Row = dict[str, str]


def pool(database: str, connections: int, waiting: int = 0, role: str = "") -> Row:
    counts = {"cl_active": 1, "sv_active": connections, "cl_waiting": waiting, "maxwait": 0}
    place = {"database": database, "user": role or database}
    return place | {name: str(count) for name, count in counts.items()}


def light(tenants: int) -> list[Row]:
    return [pool(f"t{number}", 1) for number in range(tenants)]


def servers(pools: list[Row], closing: str = "") -> list[Row]:
    return [
        row | {"state": "active", "close_needed": str(int(row["database"] == closing))}
        for row in pools
        for _ in range(int(row["sv_active"]))
    ]


def reconnected(pools: list[Row], room: Room = ROOM, per_role: int = 70) -> list[str]:
    return databases_to_reconnect(shortages(pools, room, per_role), servers(pools))


def test_a_busy_pool_keeps_its_connections_while_there_is_room() -> None:
    assert reconnected([pool("shop", 60, 500), *light(7)]) == []


def test_a_busy_pool_shrinks_to_what_the_others_leave() -> None:
    pools = [pool("shop", 60, 500), *light(10)]
    sizes = pool_sizes({SIZE: "20", RESERVE: "2000", PER_ROLE: "70"}, pools, ROOM)
    assert int(sizes[SIZE]) + int(sizes[RESERVE]) == ROOM.share - 10
    assert reconnected(pools) == ["shop"]


def test_tenants_that_wait_for_their_first_connection_count() -> None:
    waiting = [pool(f"t{number}", 0, 1) for number in range(10)]
    assert reconnected([pool("shop", 60, 500), *waiting]) == ["shop"]


def test_no_more_pools_log_in_again_than_must() -> None:
    assert len(reconnected([pool(f"t{number}", 2, 5) for number in range(35)])) == 5


def test_the_next_pool_is_told_while_the_largest_has_long_transactions() -> None:
    pools = [pool("till", 30, 500), pool("shop", 35, 500), *light(10)]
    found = shortages(pools, ROOM, 70)
    assert databases_to_reconnect(found, servers(pools, closing="shop")) == ["till"]


def test_a_locked_pool_is_left_alone() -> None:
    room = ROOM._replace(locked={("shop", "shop"): 40})
    assert reconnected([pool("shop", 40, 500), pool("till", 25, 9), *light(5)], room) == ["till"]


def test_the_databases_of_a_role_divide_its_limit() -> None:
    pools = [pool("shop", 10, 50, "app"), pool("till", 0, 8, "app"), pool("blog", 20, 50)]
    assert [shortage.size for shortage in shortages(pools, ROOM, 10)] == [5]
    assert reconnected(pools, per_role=10) == ["shop"]
    assert reconnected(pools, per_role=20) == []


def test_a_login_is_not_ended() -> None:
    pools = [pool("shop", 60, 500), *light(10)]
    login = {"database": "shop", "user": "other", "state": "new", "close_needed": "0"}
    assert databases_to_reconnect(shortages(pools, ROOM, 70), [*servers(pools), login]) == []


def test_a_name_that_the_console_refuses_holds_up_no_other() -> None:
    others = [pool("till", 30, 500), *light(10)]
    assert reconnected([pool("x-" * 31, 35, 500), *others]) == ["till"]
    assert reconnected([pool("x" * 63, 40, 500), *others])[0] == "x" * 63
