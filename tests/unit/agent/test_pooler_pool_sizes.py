"""How large the pools may become while the server fills."""

from __future__ import annotations

import pytest

from pgstead.agent.pooler.pool_sizes import RESERVE, SIZE, pool_sizes
from pgstead.agent.pooler.room import Room

USUAL = {SIZE: "20", RESERVE: "2000"}
LIMIT, OWN_SESSIONS = 84, 9


def files(poolers: int = 1) -> dict[str, str]:
    limits = {"max_user_connections": 54 // poolers, "max_db_connections": 66 // poolers}
    return {**USUAL, **{name: str(limit) for name, limit in limits.items()}}


def pool(role: str, connections: int, waiting: int = 0, seconds: int = 0) -> dict[str, str]:
    counts = {"cl_active": 1, "sv_active": connections, "cl_waiting": waiting, "maxwait": seconds}
    counts |= {"sv_login": 0, "sv_tested": 0}
    return {"database": role, "user": role, **{name: str(count) for name, count in counts.items()}}


def lock_one_after_another(tenants: int, poolers: int, looks: int) -> list[int]:
    """The connections of each locked tenant, whose clients use all poolers. One more is locked
    after so many `looks`. Each pool takes what it may, and the reserve after three looks."""
    limits = files(poolers)
    held: list[int] = []
    for look in range(tenants * looks + 20):
        ages = [look - number * looks for number in range(len(held))]
        pools = [pool(f"t{at}", count, 500, ages[at]) for at, count in enumerate(held)]
        room = Room(LIMIT, OWN_SESSIONS + sum(held) * (poolers - 1))
        sizes = {name: int(value) for name, value in pool_sizes(limits, pools, room).items()}
        if look % looks == 0 and len(held) < tenants:
            held, ages = [*held, 0], [*ages, 0]
        may = [sizes[SIZE] + sizes[RESERVE] * (age >= 3) for age in ages]
        most = int(limits["max_user_connections"])
        held = [max(count, min(size, most)) for count, size in zip(held, may, strict=True)]
    return [count * poolers for count in held]


@pytest.mark.parametrize("looks", [1, 2, 10])
@pytest.mark.parametrize(("tenants", "poolers"), [(2, 1), (3, 1), (6, 1), (2, 3), (3, 3)])
def test_locked_tenants_leave_room_for_another(tenants: int, poolers: int, looks: int) -> None:
    held = lock_one_after_another(tenants, poolers, looks)
    assert min(held) >= 1
    assert LIMIT // 2 < sum(held) < LIMIT - OWN_SESSIONS


@pytest.mark.parametrize("poolers", [1, 3])
def test_one_locked_tenant_gets_all_that_its_role_may_have(poolers: int) -> None:
    assert lock_one_after_another(1, poolers, 1) == [54]


def test_tenants_that_wait_together_get_equal_parts() -> None:
    pools = [pool("shop", 20, 500, 2), pool("till", 20, 500, 2), pool("blog", 1)]
    sizes = pool_sizes(files(), pools, Room(LIMIT, OWN_SESSIONS))
    assert int(sizes[SIZE]) + int(sizes[RESERVE]) == 32


def test_pools_give_up_their_second_connections_before_the_server_is_full() -> None:
    pools = [{**pool(f"t{number}", 0), "sv_idle": "2"} for number in range(35)]
    sizes = pool_sizes(files(), pools, Room(LIMIT, OWN_SESSIONS), keeps_idle=True)
    assert int(sizes[SIZE]) + int(sizes[RESERVE]) == 1


def test_pools_that_all_log_in_after_a_pause_fit_together() -> None:
    pools = [pool(f"t{number}", 0, waiting=3 * (number < 30)) for number in range(50)]
    assert pool_sizes(files(), pools, Room(LIMIT, OWN_SESSIONS), keeps_idle=True)[SIZE] == "1"


def test_clients_that_wait_only_for_their_turn_change_nothing() -> None:
    assert pool_sizes(files(), [pool("shop", 20, 500)], Room(LIMIT, OWN_SESSIONS)) == USUAL


def test_the_files_hold_for_an_only_role_a_chosen_size_and_an_unknown_room() -> None:
    full, room = [pool("shop", 70, 500, 9)], Room(LIMIT, OWN_SESSIONS)
    assert pool_sizes({**USUAL, "max_user_connections": "70"}, full, room) == USUAL
    assert pool_sizes({SIZE: "70", "max_user_connections": "70"}, full, room) == {}
    assert pool_sizes(files(), full, None) == USUAL
