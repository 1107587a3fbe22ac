"""When the agent holds a repair back."""

import json
import os
from pathlib import Path

import pytest

from pgstead.agent.repair.decision import (
    RepairView,
    ahead_after_interruption,
    has_lost_parameters,
    is_on_dead_timeline,
    recent_copies,
    repair_delay,
    wal_handling,
)
from pgstead.agent.repair.task import _standalone_state, _unconfigured_server

CLUSTER = {
    "leader": "a",
    "config": "{}",
    "members/a": '{"state": "running"}',
    "members/b": '{"state": "start failed"}',
    "pgstead/agents/a": '{"tasks": {"repair": {}}}',
    "pgstead/agents/b": '{"tasks": {}}',
}
RESTORING = json.dumps({"tasks": {"repair": {"unfinished": "restore"}}})


@pytest.mark.parametrize(
    ("more", "busy", "obstacle", "copying"),
    [
        ({}, False, "", set()),
        ({"pgstead/hold": "up"}, True, "", set()),
        ({"pgstead/repair": "c"}, True, "", set()),
        ({"members/c": '{"state": "creating replica"}'}, False, "", {"c"}),
        ({"config": '{"pause": true}'}, False, "the cluster is paused", set()),
        ({"pgstead/agents/c": RESTORING}, False, "`pgstead restore` is not finished", set()),
    ],
)
def test_what_holds_a_repair_back(
    more: dict[str, str], *, busy: bool, obstacle: str, copying: set[str]
) -> None:
    view = RepairView.of(CLUSTER | more)
    assert (view.busy, view.obstacle.partition(";")[0], view.copying) == (busy, obstacle, copying)


@pytest.mark.parametrize(
    ("role", "leader"), [("primary", "a"), ("standby_leader", "a"), ("replica", "")]
)
def test_no_repair_relies_on_a_member_that_has_only_the_leader_key(role: str, leader: str) -> None:
    assert RepairView.of(CLUSTER | {"members/a": json.dumps({"role": role})}).leader == leader


@pytest.mark.parametrize(
    ("ahead", "began_on", "has_control_file", "found"),
    [
        (None, "7/3", False, False),
        (True, "7/3", False, True),
        (None, "7/2", False, None),
        (None, "8/3", False, None),
        (None, "", False, None),
        (None, "7/3", True, None),
    ],
    ids=[
        "half a copy",
        "a commit was found",
        "it may have led since",
        "the cluster was replaced",
        "no copy began",
        "somebody put other data there",
    ],
)
def test_only_half_a_copy_is_removed_without_reading_its_wal(
    *, ahead: bool | None, began_on: str, has_control_file: bool, found: bool | None
) -> None:
    assert found is ahead_after_interruption(
        ahead=ahead, began_on=began_on, leads_on="7/3", has_control_file=has_control_file
    )


def test_repairs_become_rarer_while_they_repeat() -> None:
    assert [repair_delay(60, [0] * count, 100) for count in (0, 1, 2, 9)] == [60, 120, 240, 960]
    assert repair_delay(60, [0], 3600) == 60
    assert recent_copies([0, 10], 24 * 3600) == [10]


def test_only_one_server_archives() -> None:
    assert wal_handling("a", ["b"]) == "keep"
    assert wal_handling("b", ["b"]) == wal_handling("", ["b"]) == "push"


def test_a_standalone_server_that_nobody_starts_counts_as_stopped(tmp_path: Path) -> None:
    file = tmp_path / "postmaster.pid"
    for status, state in (("ready   ", "serves"), ("starting", "starting"), ("stopping", "absent")):
        file.write_text(f"{os.getpid()}" + "\n" * 7 + f"{status}\n")
        assert _standalone_state(str(tmp_path)) == state
    file.unlink()
    assert _standalone_state(str(tmp_path)) == "start failed"
    os.utime(tmp_path, (0, 0))
    assert _standalone_state(str(tmp_path)) == "absent"


def test_only_a_server_whose_socket_nobody_has_chosen_is_ended(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    data, file = str(tmp_path), tmp_path / "postmaster.pid"
    file.write_text(f"{os.getpid()}\n{data}\n100\n5432\n/default\n*\n1 2\nready   \n")
    assert _unconfigured_server(data, "/own") is None, "the file of a killed server"
    monkeypatch.chdir(tmp_path)
    assert _unconfigured_server(data, "/own") == os.getpid()
    assert _unconfigured_server(data, "/default") is None
    altered = tmp_path / "postgresql.auto.conf"
    altered.write_text("unix_socket_directories = '/default, /own'\n")
    assert _unconfigured_server(data, "/own") is None
    altered.unlink()
    file.write_text(f"{os.getpid()}\n{data}\n100\n5432\n\n")
    assert _unconfigured_server(data, "/own") is None, "it has no socket yet"


@pytest.mark.parametrize(
    ("written", "wanted", "is_lost"),
    [("0", 2, True), ("0", "10s", True), ("2", 2, False), ("0", 0, False), ("0", "0s", False)],
)
def test_parameters_that_patroni_has_lost(written: str, wanted: object, *, is_lost: bool) -> None:
    file = f"lock_timeout = '0'\ntcp_keepalives_idle = '{written}'\ntcp_user_timeout = '0'\n"
    assert has_lost_parameters(file, {"tcp_keepalives_idle": wanted, "lock_timeout": 5}) is is_lost


@pytest.mark.parametrize(
    ("said", "checkpoint_timeline", "is_dead"),
    [
        ("requested timeline 5 is not in this server's history", 4, True),
        ("requested timeline 5 is not in this server's history", 5, False),
        ("starting point 0/5000000 on timeline 5 is not in this server's history", 4, False),
        ("requested timeline 3 is not a child of this server's history", 2, False),
    ],
)
def test_a_member_that_waits_for_a_rewind_is_no_interrupted_promotion(
    said: str, checkpoint_timeline: int, *, is_dead: bool
) -> None:
    assert is_on_dead_timeline([f"ERROR:  {said}"], checkpoint_timeline) is is_dead
