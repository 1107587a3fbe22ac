"""When the pooler keeps its unused connections, and when it gives them back."""

from __future__ import annotations

import pytest

from pgstead.agent.pooler.idle_connections import SHEDDING, IdleConnections, deserted_databases
from pgstead.agent.pooler.room import Room

ROOM = Room(limit=100, others=8)


def pools(count: int, connections: int = 1) -> list[dict[str, str]]:
    pool = {"cl_active": "1", "sv_idle": str(connections), "maxwait": "0"}
    pool |= dict.fromkeys(("cl_waiting", "sv_login", "sv_tested"), "0")
    return [{"database": f"tenant{number}", **pool} for number in range(count)]


@pytest.mark.parametrize(
    ("count", "room", "timeout"),
    [
        (9, ROOM, "3"),
        (10, ROOM, "60"),
        (70, ROOM, "60"),
        (71, ROOM, "3"),
        (40, Room(limit=100, others=50), "3"),
        (10, None, "3"),
    ],
)
def test_many_pools_keep_them_if_all_fit(count: int, room: Room | None, timeout: str) -> None:
    assert IdleConnections().timeout("3", "3", pools(count, connections=0), room) == timeout


def test_a_burst_shortens_the_timeout_only_step_by_step() -> None:
    idle, timeouts = IdleConnections(), ["0.2"]
    for connections in (1, 2, 1, 2, 2, 2, 2):
        timeouts.append(idle.timeout("0.2", timeouts[-1], pools(44, connections), ROOM))
    assert timeouts == ["0.2", "60", "12", "60", "12", "3", "0.2", "0.2"]


def test_a_handover_s_timeout_stays_for_one_look_each_time() -> None:
    idle = IdleConnections()
    timeouts = [idle.timeout("3", SHEDDING, pools(20), ROOM) for _ in range(4)]
    assert timeouts == [SHEDDING, "60"] * 2


def test_a_database_is_closed_only_without_clients_and_requests() -> None:
    idle = IdleConnections()
    left = {**pools(1)[0], "database": "left", "cl_active": "0"}
    assert deserted_databases([*pools(2), left]) == {"left"}
    assert deserted_databases([left, {**left, "cl_active": "1"}]) == set()

    def look(request_time: int) -> tuple[list[str], str]:
        closed = idle.to_close([{"database": "left", "request_time": str(request_time)}])
        return closed, idle.timeout("3", "60", [*pools(20), left], ROOM)

    assert [look(time) for time in (1, 2, 2, 3, 3)] == [([], "60")] * 5
    assert look(3) == (["left"], "60")
    assert look(3) == ([], "3")
