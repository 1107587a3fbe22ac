"""A standby's data is removed only while the leader that it was compared with still leads."""

from collections.abc import Iterator, Sequence
from itertools import chain, repeat
from types import SimpleNamespace
from typing import Any, cast

import pytest

from pgstead.agent.rebuild.conditions import Rebuild, RebuildVerdict
from pgstead.clients.patroni import NodeStatus
from pgstead.clusters.groups import PatroniScope
from pgstead.clusters.patroni import rebuild_steps
from pgstead.errors import NotReady

Reply = tuple[str, str] | None
"""The state and the role that the leader's Patroni gives; None if it is silent."""

PRIMARY = ("running", "primary")


def in_turn[T](answers: Sequence[T]) -> Iterator[T]:
    return chain(answers, repeat(answers[-1]))


def is_wiped(
    monkeypatch: pytest.MonkeyPatch,
    replies: Sequence[Reply],
    holders: Sequence[str | None],
    members: str = "abc",
) -> bool:
    """Take the step that copies b again from a. `holders` have the leader key, one by one."""
    statuses = in_turn([reply and NodeStatus(*reply, "4.1.0") for reply in replies])
    keys, wiped = in_turn(holders), []
    standby = SimpleNamespace(answers=lambda: True, reinitialize=lambda: wiped.append("b"))
    monkeypatch.setattr(rebuild_steps, "status_of", lambda _: next(statuses))
    monkeypatch.setattr(rebuild_steps.patroni_view, "leader", lambda _: next(keys))
    monkeypatch.setattr(rebuild_steps, "api", lambda _: standby)
    monkeypatch.setattr(rebuild_steps, "StandbyCopies", lambda *_: SimpleNamespace(steps=tuple))
    monkeypatch.setattr(rebuild_steps, "_LEADER_SECONDS", 30 if len(replies) > 1 else 0.01)
    scope = PatroniScope("shop", {name: cast(Any, SimpleNamespace(name=name)) for name in members})
    verdict = RebuildVerdict(Rebuild.COPY, "the leader has everything")
    found = rebuild_steps.Examined("b", scope.members["b"], "a", verdict)
    copy, _ = rebuild_steps.steps(cast(Any, None), scope, found)
    refusal = ""
    try:
        copy.run()
    except NotReady as error:
        refusal = error.message
    assert refusal == ("" if wiped else "a no longer leads, so the data of b was not removed")
    return bool(wiped)


@pytest.mark.parametrize(
    ("reply", "holder"),
    [
        pytest.param(("stopping", "primary"), "b", id="it has handed over to this standby"),
        pytest.param(("stopping", "primary"), "c", id="it has handed over to another"),
        pytest.param(("stopping", "primary"), "a", id="it is about to hand over"),
        pytest.param(("crashed", "primary"), "a", id="it has crashed"),
        pytest.param(("unknown", "primary"), "a", id="its server does not answer"),
        pytest.param(None, "a", id="its host is dead"),
        pytest.param(PRIMARY, "c", id="it was deposed, and does not know yet"),
        pytest.param(PRIMARY, None, id="its key has expired"),
        pytest.param(("running", "replica"), "a", id="it is a standby by now"),
    ],
)
def test_the_data_stays_without_that_leader(
    monkeypatch: pytest.MonkeyPatch, reply: Reply, holder: str | None
) -> None:
    assert not is_wiped(monkeypatch, [reply], [holder])


@pytest.mark.parametrize("role", ["primary", "standby_leader"])
def test_the_data_goes_while_it_leads(monkeypatch: pytest.MonkeyPatch, role: str) -> None:
    assert is_wiped(monkeypatch, [("running", role)], ["a"])


def test_a_busy_leader_is_asked_again(monkeypatch: pytest.MonkeyPatch) -> None:
    assert is_wiped(monkeypatch, [None, ("unknown", "primary"), PRIMARY], [None, "a"])


@pytest.mark.parametrize("holder", ["a", "c"])
def test_a_leader_that_has_left_the_stack_file_counts_by_its_key(
    monkeypatch: pytest.MonkeyPatch, holder: str
) -> None:
    assert is_wiped(monkeypatch, [None], [holder], members="bc") is (holder == "a")
