"""When a leader whose system shuts down hands over, and to whom."""

from __future__ import annotations

import json

import pytest

from pgstead.agent.common.wal import WalEnd
from pgstead.agent.daemon.etcd import EtcdValue
from pgstead.agent.daemon.keys import HOLD_KEY, SHUTDOWN_KEYS
from pgstead.agent.failover.observation import EtcdView, etcd_view
from pgstead.agent.handover.reboot import candidates, most_replayed, obstacle, shutdowns

LEASE = 7


def stored(value: object, lease: int = LEASE) -> EtcdValue:
    return EtcdValue(value if isinstance(value, str) else json.dumps(value), 1, lease=lease)


def view(changes: dict[str, EtcdValue]) -> EtcdView:
    standby = stored({"state": "running", "role": "replica"})
    keys = {
        "config": stored({"synchronous_mode": "quorum"}),
        "leader": stored("a"),
        "sync": stored({"leader": "a", "sync_standby": "b,c"}),
        "members/a": stored({"state": "running", "role": "primary"}),
        "members/b": standby,
        "members/c": standby,
    }
    return etcd_view(keys | changes)


def test_a_standby_that_shuts_down_too_is_no_successor() -> None:
    seen = view({f"{SHUTDOWN_KEYS}a": stored("c"), f"{SHUTDOWN_KEYS}b": stored("")})
    assert (shutdowns(seen), candidates(seen), obstacle(seen)) == ({"a": "c", "b": ""}, ["c"], "")


def test_a_standby_that_is_back_from_its_reboot_is_a_successor_again() -> None:
    assert candidates(view({f"{SHUTDOWN_KEYS}b": stored("", LEASE - 1)})) == ["b", "c"]


def test_only_a_synchronous_standby_is_a_successor() -> None:
    assert candidates(view({"sync": stored({"leader": "a", "sync_standby": "c"})})) == ["c"]


def test_the_standby_that_has_replayed_most_is_the_successor() -> None:
    assert most_replayed(view({}), {"b": WalEnd(0, 1), "c": WalEnd(0, 2)}) == "c"
    assert most_replayed(view({}), {}) == ""


@pytest.mark.parametrize(
    ("changes", "why"),
    [
        ({"config": stored({"pause": True})}, "paused"),
        ({"config": stored({"standby_cluster": {"host": "elsewhere"}})}, "follows"),
        ({HOLD_KEY: stored("stop")}, "stop is changing"),
        ({"members/a": stored({"state": "starting", "role": "primary"})}, "starting"),
        ({SHUTDOWN_KEYS + name: stored("") for name in "bc"}, "no standby"),
    ],
)
def test_the_leader_stops_without_a_handover(changes: dict[str, EtcdValue], why: str) -> None:
    assert why in obstacle(view(changes))
