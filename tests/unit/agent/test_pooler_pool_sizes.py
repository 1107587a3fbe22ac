"""How large the pools may become while the server fills."""

from __future__ import annotations

import pytest

from pgstead.agent.pooler.pool_sizes import PER_DATABASE, PER_ROLE, RESERVE, SIZE, pool_sizes
from pgstead.agent.pooler.room import Room

USUAL = {SIZE: "20", RESERVE: "2000"}
LIMIT, OWN_SESSIONS = 84, 9
GLANCES = 10
"""In a second."""


def files(poolers: int = 1) -> dict[str, str]:
    limits = {"max_user_connections": 54 // poolers, "max_db_connections": 66 // poolers}
    return {**USUAL, **{name: str(limit) for name, limit in limits.items()}}


def pool(role: str, connections: int, waiting: int = 0, seconds: int = 0) -> dict[str, str]:
    counts = {"cl_active": 1, "sv_active": connections, "cl_waiting": waiting, "maxwait": seconds}
    counts |= {"sv_login": 0, "sv_tested": 0}
    return {"database": role, "user": role, **{name: str(count) for name, count in counts.items()}}


def lock(tenants: int, poolers: int, apart: int, *, is_seen: bool = True) -> list[int]:
    """The connections of each locked tenant, whose clients use all poolers alike.

    One more is locked after so many glances `apart`. A pool logs in once in each glance, and takes
    the reserve after 3 s. The server is asked twice a second. Unless the lock `is_seen` there, it
    stands for any long transaction.
    """
    limits, held = files(poolers), [0] * tenants
    for glance in range(tenants * apart + 12 * GLANCES):
        if glance % (GLANCES // 2) == 0:
            locked = {(f"t{at}",) * 2: count * poolers * is_seen for at, count in enumerate(held)}
            room = Room(LIMIT, OWN_SESSIONS + sum(held) * (poolers - 1), sum(held), locked)
        ages = {
            at: (glance - at * apart) // GLANCES for at in range(tenants) if at * apart <= glance
        }
        pools = [pool(f"t{at}", held[at], 500, age) for at, age in ages.items()]
        sizes = {name: int(value) for name, value in pool_sizes(limits, pools, room).items()}
        for at, age in ages.items():
            may = min(sizes[SIZE] + sizes[RESERVE] * (age >= 3), int(limits[PER_ROLE]))
            held[at] += held[at] < may
    return [count * poolers for count in held]


@pytest.mark.parametrize("apart", [0, 1, 3, GLANCES])
@pytest.mark.parametrize(("tenants", "poolers"), [(2, 1), (6, 1), (10, 1), (2, 3), (5, 3)])
def test_long_transactions_leave_room_for_another(tenants: int, poolers: int, apart: int) -> None:
    held = lock(tenants, poolers, apart, is_seen=False)
    assert min(held) >= 1
    assert LIMIT // 2 < sum(held) < LIMIT - OWN_SESSIONS


@pytest.mark.parametrize("apart", [0, 1, 3, GLANCES, 6 * GLANCES])
@pytest.mark.parametrize(("tenants", "poolers"), [(14, 1), (6, 3)])
def test_locked_tenants_leave_room_for_another(tenants: int, poolers: int, apart: int) -> None:
    held = lock(tenants, poolers, apart)
    assert min(held) >= 1
    assert sum(held) + tenants < LIMIT - OWN_SESSIONS  # a session holds each lock


def test_one_locked_tenant_takes_a_third_and_leaves_others_the_usual_size() -> None:
    (taken,) = lock(1, 1, 0)
    assert int(USUAL[SIZE]) <= taken <= LIMIT // 3
    room = Room(LIMIT, OWN_SESSIONS, taken, {("shop", "shop"): taken})
    pools = [pool("shop", taken, 500, 9), pool("till", 1, 16)]
    assert pool_sizes(files(), pools, room)[SIZE] == USUAL[SIZE]


def test_a_few_sessions_behind_a_lock_do_not_cost_their_pool_the_reserve() -> None:
    room = Room(LIMIT, OWN_SESSIONS, 20, {("shop", "shop"): 3})
    assert pool_sizes(files(), [pool("shop", 20, 500, 9)], room)[RESERVE] == USUAL[RESERVE]


@pytest.mark.parametrize(("tenants", "poolers"), [(60, 1), (20, 3)])
def test_many_tenants_that_are_locked_together_get_one_each(tenants: int, poolers: int) -> None:
    assert lock(tenants, poolers, 0) == [poolers] * tenants


@pytest.mark.parametrize("poolers", [1, 3])
def test_long_transactions_get_all_that_their_role_may_have(poolers: int) -> None:
    assert lock(1, poolers, 0, is_seen=False) == [54]


def test_tenants_that_wait_together_get_equal_parts() -> None:
    pools = [pool("shop", 20, 500, 2), pool("till", 20, 500, 2), pool("blog", 1)]
    sizes = pool_sizes(files(), pools, Room(LIMIT, OWN_SESSIONS))
    assert int(sizes[SIZE]) + int(sizes[RESERVE]) == 32


@pytest.mark.parametrize("poolers", [1, 3])
def test_locked_roles_do_not_reach_the_limit_of_their_database(poolers: int) -> None:
    held = [count // poolers for count in lock(2, poolers, 0, is_seen=False)]
    pools = [pool(f"t{at}", count, 500, 9) | {"database": "app"} for at, count in enumerate(held)]
    room = Room(LIMIT, OWN_SESSIONS + sum(held) * (poolers - 1), sum(held))
    limit = int(pool_sizes(files(poolers), pools, room)[PER_DATABASE])
    assert sum(held) + 2 < limit < room.size


def test_pools_give_up_their_second_connections_before_the_server_is_full() -> None:
    pools = [{**pool(f"t{number}", 0), "sv_idle": "2"} for number in range(35)]
    sizes = pool_sizes(files(), pools, Room(LIMIT, OWN_SESSIONS), keeps_idle=True)
    assert int(sizes[SIZE]) + int(sizes[RESERVE]) == 1


def test_pools_that_all_log_in_after_a_pause_fit_together() -> None:
    pools = [pool(f"t{number}", 0, waiting=3 * (number < 30)) for number in range(50)]
    assert pool_sizes(files(), pools, Room(LIMIT, OWN_SESSIONS), keeps_idle=True)[SIZE] == "1"


def test_clients_that_wait_only_for_their_turn_change_nothing() -> None:
    assert (
        pool_sizes(files(), [pool("shop", 20, 500)], Room(LIMIT, OWN_SESSIONS)).items()
        >= USUAL.items()
    )


def test_the_files_hold_for_an_only_role_and_a_chosen_size() -> None:
    full, room = [pool("shop", 70, 500, 9)], Room(LIMIT, OWN_SESSIONS)
    for given in ({**USUAL, PER_ROLE: "70"}, {SIZE: "70", PER_ROLE: "70"}):
        assert pool_sizes(given, full, room) == {RESERVE: "0", PER_DATABASE: "0", **given}


def test_a_locked_pool_that_is_alone_gets_no_reserve_on_a_shared_server() -> None:
    room = Room(LIMIT, OWN_SESSIONS, 20, {("shop", "shop"): 20}, is_shared=True)
    sizes = pool_sizes({**USUAL, PER_ROLE: "70"}, [pool("shop", 20, 500, 9)], room)
    assert int(sizes[SIZE]) + int(sizes[RESERVE]) <= LIMIT // 3


def test_a_pooler_leaves_room_for_the_poolers_that_the_server_has_seen() -> None:
    def size(poolers: int) -> int:
        room = Room(LIMIT, 50, 20, poolers=poolers, is_shared=True)
        pools = [pool("shop", 20), pool("till", 0, 500)]
        return int(pool_sizes({**USUAL, PER_ROLE: "70"}, pools, room)[SIZE])

    assert size(3) < size(1)


def test_a_pooler_keeps_to_its_part_until_the_server_has_told_its_room() -> None:
    pools = [pool(f"t{number}", 1, 500) for number in range(6)]
    assert pool_sizes(files(3), pools, None)[SIZE] == "2"
