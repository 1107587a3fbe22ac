"""The agents take the leader key from a successor whose server does not start."""

from __future__ import annotations

from unittest.mock import MagicMock

import pytest

from pgstead.agent.failover import succession_task
from support.agent_views import leader, member
from support.successions import succession


@pytest.mark.parametrize(
    ("holder", "state", "ends", "expected"),
    [
        pytest.param("b", "starting", {"a": 9, "c": 5}, ["a"], id="stuck"),
        pytest.param("b", "starting", {"c": 5}, [], id="no proof without it"),
        pytest.param("b", "running", {"a": 9, "c": 5}, [], id="its guard waits"),
        pytest.param("a", "starting", {"b": 9, "c": 5}, [], id="primary_start_timeout applies"),
    ],
)
def test_after_one_ttl(
    monkeypatch: pytest.MonkeyPatch,
    holder: str,
    state: str,
    ends: dict[str, int],
    expected: list[str],
) -> None:
    seen = succession("abc", leader(holder), member(holder, state=state), **ends)
    clock, give, agent = MagicMock(), MagicMock(), MagicMock(is_settled=False)
    monkeypatch.setattr(succession_task, "time", clock)
    monkeypatch.setattr(succession_task, "give_leader_key", give)
    monkeypatch.setattr(succession_task, "etcd_view", lambda _: seen.view)
    monkeypatch.setattr(succession_task, "read_wal_reports", lambda *_: seen.reports)
    later = iter((seen.view.cluster.ttl, seen.view.cluster.ttl + 1))
    clock.monotonic.return_value = 0
    agent.pause = lambda _: setattr(clock.monotonic, "return_value", next(later))
    with pytest.raises(StopIteration):
        succession_task.run_succession(agent, {"roster": vars(seen.roster)})
    assert [call.args[1] for call in give.call_args_list] == expected
