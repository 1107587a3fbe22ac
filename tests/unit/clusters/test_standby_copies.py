"""A standby's data goes only once another standby has the commits that it has acknowledged."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import nullcontext
from dataclasses import dataclass, field
from functools import partial
from types import SimpleNamespace
from typing import Any

import pytest

from pgstead import waiting
from pgstead.agent.rebuild.standby_copies import CatchUp
from pgstead.clusters.groups import PatroniScope
from pgstead.clusters.patroni import standby_copies
from pgstead.clusters.patroni.standby_copies import StandbyCopies
from pgstead.engine.resource import EVERY_SERVICE, Step
from pgstead.errors import NotReady

STRICT = {"synchronous_mode": "quorum", "synchronous_mode_strict": True}


@dataclass
class Cluster:
    """Each second, the leader writes `writes` bytes, and each standby flushes `speed` bytes."""

    leader: str | None = "a"
    end: int = 1000
    flushed: dict[str, int] = field(default_factory=lambda: {"b": 0})
    writes: int = 0
    speed: int = 0
    config: dict[str, Any] = field(default_factory=STRICT.copy)
    now: float = 0.0
    done: dict[str, tuple[int, int]] = field(default_factory=dict)

    def rows(self, _query: str) -> list[tuple[int, str | None, int]]:
        return [(self.end, *standby) for standby in self.flushed.items() or [(None, 0)]]

    def second(self, _seconds: float) -> None:
        self.now, self.end = self.now + 1, self.end + self.writes
        self.flushed = {name: min(at + self.speed, self.end) for name, at in self.flushed.items()}

    def removal(self) -> Iterator[Step]:
        """Its steps note the leader's position and b's."""

        def note(name: str) -> None:
            self.done[name] = (self.end, self.flushed.get("b", 0))

        yield Step("stop", partial(note, "stop"), stops=EVERY_SERVICE)
        yield Step("remove", partial(note, "remove"))

    def remove_c(self, stack_file: str = "ab", never_leading: str = "", former: str = "") -> None:
        def members(names: str) -> Any:
            return {
                name: SimpleNamespace(name=name, never_leads=name in never_leading)
                for name in names
            }

        copies = StandbyCopies(PatroniScope("shop", members(stack_file)), "c", members(former))
        for step in copies.around(self.removal()):
            step.run()


@pytest.fixture
def cluster(monkeypatch: pytest.MonkeyPatch) -> Cluster:
    made = Cluster()
    view = SimpleNamespace(leader=lambda _: made.leader, config=lambda _: made.config)
    for name, value in {
        "patroni_view": view,
        "as_superuser": lambda *_: nullcontext(made),
        "time": SimpleNamespace(monotonic=lambda: made.now),
        "wait": partial(waiting.wait, clock=lambda: made.now, sleep=made.second),
    }.items():
        monkeypatch.setattr(standby_copies, name, value)
    return made


@pytest.mark.parametrize("stack_file", ["ab", "abc"], ids=["removed", "replaced"])
def test_a_slow_standby_gets_all_that_was_written_until_the_stop(
    cluster: Cluster, stack_file: str
) -> None:
    cluster.writes = cluster.speed = 5
    cluster.remove_c(stack_file)
    assert cluster.done == {"stop": (2000, 1000), "remove": (3000, 2000)}


def test_a_standby_without_progress_keeps_the_member_running(cluster: Cluster) -> None:
    with pytest.raises(NotReady, match=r"no progress in 60 s .*: the furthest lacks 1000 B"):
        cluster.remove_c()
    assert cluster.done == {}


@pytest.mark.parametrize(
    ("changes", "reason"),
    [
        ({"leader": None}, "no leader answers"),
        ({"flushed": {}}, "no other standby streams"),
        ({"flushed": {"c": 1000, "n": 1000, "pg_basebackup": 1000}}, "no other standby streams"),
    ],
)
def test_without_another_copy_a_member_is_replaced_but_not_removed(
    cluster: Cluster, changes: dict[str, Any], reason: str
) -> None:
    vars(cluster).update(changes)
    with pytest.raises(NotReady, match=reason):
        cluster.remove_c("abn", never_leading="n")
    assert cluster.done == {}
    cluster.remove_c("abcn", never_leading="n")
    assert list(cluster.done) == ["stop", "remove"]


def test_a_standby_that_drops_out_meanwhile_does_not_end_the_wait(cluster: Cluster) -> None:
    members: Any = {name: SimpleNamespace(name=name, never_leads=False) for name in "abc"}
    (step,) = StandbyCopies(PatroniScope("shop", members), "c").steps()
    cluster.flushed = {}
    with pytest.raises(NotReady, match="no other standby streams"):
        step.run()


def test_the_leader_may_be_the_next_one_to_leave(cluster: Cluster) -> None:
    cluster.leader, cluster.flushed = "d", {"b": 1000}
    cluster.remove_c(former="cd")
    assert (list(cluster.done), cluster.now) == (["stop", "remove"], 0)


@pytest.mark.parametrize(
    "changes",
    [
        {"synchronous_mode": False},
        {"synchronous_mode_strict": False},
        {"standby_cluster": {"host": "192.0.2.1"}},
    ],
)
def test_nothing_is_waited_for_where_commits_need_no_standby(
    cluster: Cluster, changes: dict[str, Any]
) -> None:
    cluster.config |= changes
    cluster.remove_c()
    assert (list(cluster.done), cluster.now) == (["stop", "remove"], 0)


def test_a_new_leader_with_less_wal_lowers_the_target() -> None:
    catch_up = CatchUp({"a", "b"})
    assert catch_up.missing([("900", "b", "100")]) == 800
    assert catch_up.missing([("500", "a", "500")]) == 0
