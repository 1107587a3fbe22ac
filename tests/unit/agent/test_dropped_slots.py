"""Which of the subscribers' slots Patroni creates on a primary that lacks them."""

from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

import pytest
from patroni import global_config
from patroni.postgresql import SlotsHandler

from pgstead.agent.patroni.subscribers import leave_dropped_slots

SLOT = {"type": "logical", "database": "app", "plugin": "pgoutput"}


@pytest.fixture
def creates(monkeypatch: pytest.MonkeyPatch) -> Callable[..., bool]:
    """One round of Patroni, and whether it would create the slot if that is missing."""
    monkeypatch.setattr(SlotsHandler, "_ensure_logical_slots_primary", lambda *_: None)
    leave_dropped_slots()

    def one_round(*, exists: bool = False, guarded: bool = True, postmaster: int = 1) -> bool:
        config = {"slots": {"cdc": SLOT}, "ignore_slots": [{"name": "cdc"}] * guarded}
        monkeypatch.setattr(global_config, "get", config.get)
        slots: Any = SimpleNamespace(
            _postgresql=SimpleNamespace(is_running=lambda: postmaster),
            _replication_slots={"cdc": {"datoid": 5}} if exists else {},
            schedule=lambda: None,
        )
        wanted = {"cdc": SLOT}
        SlotsHandler._ensure_logical_slots_primary(slots, wanted)
        return "cdc" in wanted

    return one_round


def test_a_slot_that_was_dropped_stays_away(creates: Callable[..., bool]) -> None:
    assert creates()
    creates(exists=True)
    assert [creates(), creates()] == [False, False]


def test_a_slot_that_is_listed_again_is_created(creates: Callable[..., bool]) -> None:
    creates(exists=True)
    assert creates(guarded=False)
    assert creates()


def test_another_server_gets_the_slot(creates: Callable[..., bool]) -> None:
    """The agent gives up only what one server has lost, so nothing else would end the wait."""
    creates(exists=True)
    assert creates(postmaster=2)
