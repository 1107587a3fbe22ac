"""`pgstead etcd recover` drops members only if most are known to have lost their data."""

from __future__ import annotations

from contextlib import nullcontext
from types import SimpleNamespace
from typing import Any

import pytest

from pgstead.agent.daemon.keys import RECOVERY
from pgstead.clients.patroni import NodeStatus
from pgstead.clusters.patroni.stale_keys import first_holder
from pgstead.engine.resource import Unknown
from pgstead.errors import Refused
from pgstead.operations.etcd import recovery as etcd_recovery
from pgstead.operations.etcd.recovery import Recovery, plan_recovery

SEEN: dict[str, Any] = {"+": {}, "-": None, "?": Unknown("its host is off", down=True)}


def planned(members: str, newest: str = "") -> Recovery:
    """Each member has its data (+), has lost it (-), or cannot be reached (?)."""
    seen = dict(zip("abcde", members, strict=False))
    cluster: Any = SimpleNamespace(name="shop", address="etcd.shop", members=seen)
    observed = {f"machine.{name}": SEEN[sign] for name, sign in seen.items()}
    return plan_recovery({"shop": cluster}, observed, lambda name: int(name == newest))


def test_the_newest_member_goes_on_and_others_with_data_join_anew() -> None:
    assert planned("-+-") == Recovery("shop", "b", ("a", "c"), ())
    assert planned("--+-+") == Recovery("shop", "c", ("a", "b", "d"), ("e",))
    assert planned("--+-+", newest="e") == Recovery("shop", "e", ("a", "b", "d"), ("c",))


def test_a_primary_keeps_the_leader_key_only_if_nobody_can_have_replaced_it() -> None:
    def node(role: str, timeline: int = 1, *, failsafe: bool = False) -> NodeStatus:
        return NodeStatus("running", role, "4.1.5", timeline, failsafe=failsafe)

    assert first_holder({"a": node("primary"), "b": node("replica")}) == "a"
    assert first_holder({"a": node("primary", failsafe=True), "b": None}) == "a"
    for other in (None, node("replica", 2), node("primary")):
        assert first_holder({"a": node("primary"), "b": other}) == RECOVERY
    assert first_holder({"a": node("replica"), "b": node("replica")}) == RECOVERY


@pytest.mark.parametrize(
    ("members", "message"),
    [
        ("+++", "no etcd cluster of this stack has lost most"),
        ("+-+", "no etcd cluster of this stack has lost most"),
        ("+--++", "no etcd cluster of this stack has lost most"),
        ("+??", "b, c cannot be reached"),
        ("+-?", "c cannot be reached"),
        ("---", "no member of etcd cluster shop has data"),
    ],
)
def test_it_is_refused_otherwise(members: str, message: str) -> None:
    with pytest.raises(Refused, match=message):
        planned(members)


@pytest.mark.parametrize(("serves", "seats", "is_refused"), [(1, 3, 1), (1, 1, 0), (0, 3, 0)])
def test_members_that_only_seem_lost_are_not_dropped(
    monkeypatch: pytest.MonkeyPatch, serves: int, seats: int, is_refused: int
) -> None:
    """A member that serves alone is from a recovery that was interrupted."""
    client = SimpleNamespace(health=lambda *_: SimpleNamespace(serves=serves))
    member = SimpleNamespace(address="", client_port=0)
    cluster: Any = SimpleNamespace(name="shop", members={"a": member}, client=lambda: client)
    monkeypatch.setattr(etcd_recovery, "look", lambda _: SimpleNamespace(seats=[0] * seats))
    with pytest.raises(Refused, match="has its quorum") if is_refused else nullcontext():
        etcd_recovery.require_no_quorum(cluster, "a")
