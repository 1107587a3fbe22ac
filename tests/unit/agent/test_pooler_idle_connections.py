"""When the pooler keeps its unused connections, and when it gives them back."""

from __future__ import annotations

import pytest

from pgstead.agent.pooler.idle_connections import IdleConnections, deserted_databases

KEEP, GIVE_BACK = "SET server_idle_timeout = '60'", "SET server_idle_timeout = '3'"


def settings(timeout: str, per_database: int = 80, per_role: int = 60) -> dict[str, str]:
    limits = {"max_db_connections": str(per_database), "max_user_connections": str(per_role)}
    return {"server_idle_timeout": timeout, **limits}


def pools(count: int, connections: int = 1) -> list[dict[str, str]]:
    pool = {"cl_active": "1", "sv_idle": str(connections), "cl_waiting": "0", "maxwait": "0"}
    return [{"database": f"tenant{number}", **pool} for number in range(count)]


@pytest.fixture
def keeping() -> IdleConnections:
    idle = IdleConnections()
    assert idle.commands(settings("3"), pools(70), []) == [KEEP]
    assert idle.commands(settings("60"), pools(70), []) == []
    return idle


def test_few_pools_are_left_alone_and_so_are_more_than_fit() -> None:
    idle = IdleConnections()
    assert not idle.needs_look(pools(9))
    assert idle.commands(settings("3"), pools(71, connections=0), []) == []
    assert idle.commands(settings("3", 0), pools(53), []) == []
    assert idle.commands(settings("3", 0, 0), pools(10), []) == []


def test_a_burst_shortens_the_timeout_step_by_step() -> None:
    idle, timeouts = IdleConnections(), ["0.2"]
    for connections in (1, 2, 1, 2, 2, 2, 2):
        commands = idle.commands(settings(timeouts[-1]), pools(36, connections), [])
        timeouts += [command.split("'")[1] for command in commands]
    assert timeouts == ["0.2", "60", "12", "60", "12", "3", "0.2"]


@pytest.mark.parametrize(("count", "seconds"), [(41, "0"), (36, "1")])
def test_waiting_clients_that_may_fill_the_server_get_them_back_at_once(
    keeping: IdleConnections, count: int, seconds: str
) -> None:
    waiting = [{**pool, "cl_waiting": "1", "maxwait": seconds} for pool in pools(count)]
    assert keeping.commands(settings("60"), waiting, []) == [GIVE_BACK]


def test_it_looks_until_the_short_timeout_is_back(keeping: IdleConnections) -> None:
    assert keeping.commands(settings("60"), [], []) == [GIVE_BACK]
    assert keeping.needs_look([])
    assert keeping.commands(settings("3"), [], []) == []
    assert not keeping.needs_look([])


def test_a_database_is_closed_only_without_clients_and_requests(keeping: IdleConnections) -> None:
    left = {"database": 'a "b"', "cl_waiting": "0", "sv_idle": "1", "maxwait": "0"}
    assert deserted_databases([*pools(2), left]) == {'a "b"'}
    assert deserted_databases([left, {**left, "cl_active": "1"}]) == set()

    def look(request_time: int) -> list[str]:
        servers = [{"database": 'a "b"', "request_time": str(request_time)}]
        return keeping.commands(settings("60"), [*pools(20), left], servers)

    assert [look(time) for time in (1, 2, 2, 3, 3)] == [[]] * 5
    assert look(3) == ['RECONNECT "a ""b"""']
    assert look(3) == [GIVE_BACK]
