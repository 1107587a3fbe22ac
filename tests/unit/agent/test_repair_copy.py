"""The agent has a damaged standby copied again only while the leader is alive."""

from contextlib import nullcontext
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest

from pgstead.agent.daemon.tasks import Agent
from pgstead.agent.repair import task
from pgstead.agent.repair.decision import RepairView

LEADER_WAL = [["000000010000000000000003", "50331648", "16777216", "7", ""]]


@pytest.mark.parametrize("leader_dies", [False, True])
def test_the_data_stays_if_the_leader_dies_while_the_wal_is_read(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, *, leader_dies: bool
) -> None:
    member = SimpleNamespace(name="b", data=str(tmp_path), programs="", api="https://b", tls=None)
    agent, requests, is_dead = Agent(cast(Any, member), str(tmp_path)), [], False
    repairs = task._Repairs(agent, {"machine": "postgres-2"})
    (tmp_path / "global").mkdir()
    (tmp_path / "global/pg_control").touch()

    def read_wal(*_: object) -> bool:
        nonlocal is_dead
        is_dead = leader_dies
        return False

    def ask_leader(*_: object) -> list[list[str]]:
        if is_dead:
            raise OSError("the leader a gave no answer")
        return LEADER_WAL

    def request(url: str, *_: object, **__: object) -> tuple[int, str]:
        requests.append(url)
        return 200, ""

    monkeypatch.setattr(task, "is_ahead", read_wal)
    monkeypatch.setattr(task, "web_request", request)
    monkeypatch.setattr(agent, "etcd", lambda: SimpleNamespace(close=lambda: None))
    monkeypatch.setattr(repairs, "_ask_leader", ask_leader)
    monkeypatch.setattr(repairs, "_read", lambda _: ({}, RepairView("a", {}, False, "")))
    monkeypatch.setattr(repairs, "_turn", lambda *_: nullcontext(lambda: False))
    monkeypatch.setattr(repairs, "_state", lambda: "start failed")

    with pytest.raises(OSError, match="no answer") if leader_dies else nullcontext():
        repairs._rebuild("incorrect checksum in control file")
    assert requests == ([] if leader_dies else ["https://b/reinitialize"])
