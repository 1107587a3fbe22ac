from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, replace
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pgstead.clusters.patroni import rolling_restart
from pgstead.clusters.patroni.rolling_restart import Do, Next, Node, View


def standby(name: str, **changes: Any) -> Node:
    return replace(Node(name, leader=False, serving=True, synchronous=True), **changes)


LEADER = Node("a", leader=True, serving=True)


def view(*nodes: Node, **changes: Any) -> View:
    names = frozenset(node.name for node in nodes)
    return replace(View(nodes, names, synchronous=True, strict=True), **changes)


class TestRoll:
    def test_nothing_pending(self) -> None:
        assert rolling_restart.roll(view(LEADER, standby("b"))).do is Do.DONE

    def test_standbys_first_the_asynchronous_before_all(self) -> None:
        nodes = (
            replace(LEADER, pending=True),
            standby("b", pending=True),
            standby("c", pending=True, synchronous=False),
        )
        assert rolling_restart.roll(view(*nodes)) == Next(Do.RESTART, "", "c")

    def test_leader_last_by_switchover(self) -> None:
        nodes = replace(LEADER, pending=True), standby("b"), standby("c")
        assert rolling_restart.roll(view(*nodes)) == Next(Do.SWITCHOVER, "", "a", "")

    def test_lowered_on_the_primary_first(self) -> None:
        nodes = replace(LEADER, pending=True, lowering=True), standby("b", pending=True)
        following = rolling_restart.roll(view(*nodes))
        assert (following.do, following.member) == (Do.RESTART, "a")

    def test_a_single_server_restarts_in_place(self) -> None:
        assert rolling_restart.roll(view(replace(LEADER, pending=True))).do is Do.RESTART

    def test_waits_while_another_is_down(self) -> None:
        nodes = LEADER, standby("b", pending=True), standby("c", serving=False)
        following = rolling_restart.roll(view(*nodes))
        assert (following.do, following.reason) == (Do.WAIT, "not serving: c")

    def test_restarts_the_one_that_is_down_for_it(self) -> None:
        nodes = LEADER, standby("b"), standby("c", serving=False, pending=True)
        assert rolling_restart.roll(view(*nodes)) == Next(Do.RESTART, "", "c")

    def test_never_while_paused(self) -> None:
        assert (
            rolling_restart.roll(view(LEADER, standby("b", pending=True), paused=True)).do
            is Do.REFUSE
        )


class TestDisturb:
    def test_leader_hands_over_before(self) -> None:
        seen = view(LEADER, standby("b", synchronous=False), standby("c"))
        assert rolling_restart.disturb(seen, "a") == Next(Do.SWITCHOVER, "", "a", "")

    def test_leader_whose_patroni_alone_is_started_anew_goes_on_leading(self) -> None:
        nodes = LEADER, standby("b"), standby("c")
        assert rolling_restart.disturb(view(*nodes), "a", keeps_leading=True) == Next(Do.GO)
        down = LEADER, standby("b"), standby("c", serving=False)
        assert rolling_restart.disturb(view(*down), "a", keeps_leading=True).do is Do.WAIT

    def test_not_to_one_that_may_not_lead(self) -> None:
        seen = view(LEADER, standby("b", eligible=False))
        assert rolling_restart.disturb(seen, "a").do is Do.WAIT

    def test_down_already(self) -> None:
        assert rolling_restart.disturb(view(LEADER, standby("b", serving=False)), "b").do is Do.GO
        assert rolling_restart.disturb(None, "b").do is Do.GO

    def test_alone(self) -> None:
        assert rolling_restart.disturb(view(LEADER), "a").do is Do.GO

    def test_waits_for_the_others(self) -> None:
        assert (
            rolling_restart.disturb(view(replace(LEADER, serving=False), standby("b")), "b").do
            is Do.WAIT
        )


@pytest.mark.parametrize(
    ("others", "chosen"),
    [
        ((standby("b"), standby("c")), ""),
        ((standby("b"), standby("c", eligible=False)), ""),
        ((standby("b", synchronous=False), standby("c")), ""),
        ((standby("b"),), "b"),
        ((standby("b", pending=True), standby("c")), "c"),
    ],
)
def test_one_is_named_only_where_not_all_who_could_win_are_as_good(
    others: tuple[Node, ...], chosen: str
) -> None:
    following = rolling_restart.disturb(view(LEADER, *others), "a")
    assert following == Next(Do.SWITCHOVER, "", "a", chosen)


def test_the_role_is_not_left_to_one_that_goes_too() -> None:
    seen = view(LEADER, *map(standby, "bcd"), expected=frozenset("cd"))
    assert rolling_restart.remove(seen, "a") == Next(Do.SWITCHOVER, "", "a", "c")


class TestRest:
    """Stopping a member for longer, for its host's maintenance."""

    def test_a_standby_while_another_one_stays(self) -> None:
        nodes = LEADER, standby("b"), standby("c")
        assert rolling_restart.rest(view(*nodes), "b").do is Do.GO

    def test_a_leader_hands_over_first(self) -> None:
        nodes = LEADER, standby("b"), standby("c")
        assert rolling_restart.rest(view(*nodes), "a") == Next(Do.SWITCHOVER, "", "a", "")

    def test_never_the_last_synchronous_standby(self) -> None:
        nodes = LEADER, standby("b")
        assert rolling_restart.rest(view(*nodes), "b").do is Do.REFUSE
        assert rolling_restart.rest(view(*nodes), "a").do is Do.REFUSE
        assert rolling_restart.rest(view(*nodes, synchronous=False), "b").do is Do.GO

    def test_never_the_only_member(self) -> None:
        assert rolling_restart.rest(view(LEADER), "a").do is Do.REFUSE

    def test_waits_for_the_others(self) -> None:
        nodes = LEADER, standby("b"), standby("c", serving=False)
        assert rolling_restart.rest(view(*nodes), "b").do is Do.WAIT

    def test_what_is_stopped_already_may_stay_so(self) -> None:
        nodes = LEADER, standby("b", serving=False)
        assert rolling_restart.rest(view(*nodes), "b").do is Do.GO
        assert rolling_restart.rest(None, "b").do is Do.GO


class TestStandbyThatNeverLeads:
    FAR = standby("far", synchronous=False, eligible=False)

    def seen(self, *nodes: Node, **changes: Any) -> View:
        return view(*nodes, self.FAR, never_leading=frozenset({"far"}), **changes)

    def test_is_no_substitute_for_the_last_synchronous_standby(self) -> None:
        seen = self.seen(LEADER, standby("b"))
        for decide in (rolling_restart.rest, rolling_restart.remove):
            assert [decide(seen, name).do for name in ("b", "far")] == [Do.REFUSE, Do.GO]

    def test_without_strict_mode_one_of_a_pair_may_rest(self) -> None:
        seen = self.seen(LEADER, standby("b"), strict=False)
        assert rolling_restart.rest(seen, "b").do is Do.GO

    def test_the_only_one_that_may_lead_restarts_in_place_and_stays(self) -> None:
        seen = self.seen(replace(LEADER, pending=True), synchronous=False)
        assert rolling_restart.roll(seen).do is Do.RESTART
        assert rolling_restart.rest(seen, "a").do is Do.REFUSE
        assert rolling_restart.remove(seen, "a").do is Do.REFUSE

    def test_one_that_is_about_to_be_marked_does_not_take_over(self) -> None:
        seen = view(LEADER, standby("b"), standby("c"), never_leading=frozenset("ab"))
        assert rolling_restart.disturb(seen, "a") == Next(Do.SWITCHOVER, "", "a", "c")


class TestRemove:
    def test_standby_of_three(self) -> None:
        assert rolling_restart.remove(view(LEADER, standby("b"), standby("c")), "c").do is Do.GO

    def test_leader_hands_over_to_one_that_stays(self) -> None:
        nodes = LEADER, standby("b"), standby("c"), standby("d")
        seen = replace(view(*nodes), expected=frozenset({"c", "d"}))
        assert rolling_restart.remove(seen, "a") == Next(Do.SWITCHOVER, "", "a", "c")

    def test_a_member_that_waits_for_its_promotion_hands_nothing_over(self) -> None:
        seen = view(replace(LEADER, serving=False), standby("b"), standby("c"))
        assert rolling_restart.remove(seen, "a") == Next(Do.WAIT, "it has no leader")

    def test_last_synchronous_standby_stays(self) -> None:
        assert rolling_restart.remove(view(LEADER, standby("b")), "b").do is Do.REFUSE
        assert rolling_restart.remove(view(LEADER, standby("b")), "a").do is Do.REFUSE

    def test_but_goes_where_commits_need_none(self) -> None:
        assert rolling_restart.remove(view(LEADER, standby("b"), strict=False), "b").do is Do.GO

    def test_waits_for_another_standby(self) -> None:
        seen = view(LEADER, standby("b"), standby("c", serving=False))
        assert rolling_restart.remove(seen, "b").do is Do.WAIT

    def test_gone_already(self) -> None:
        assert rolling_restart.remove(view(LEADER, standby("b")), "x").do is Do.GO


@dataclass
class World:
    """A cluster in which restarts and switchovers take effect at once."""

    nodes: dict[str, Node]
    switchovers: int = 0

    def view(self) -> View:
        return view(*self.nodes.values())

    def act(self, following: Next) -> None:
        serving = [node for node in self.nodes.values() if node.serving]
        assert len(serving) == len(self.nodes), "one is disturbed while another is down"
        if following.do is Do.RESTART:
            self._restart(following.member)
        else:
            self._switch(following)

    def _restart(self, name: str) -> None:
        others = [n for n in self.nodes.values() if n.name != name and not n.leader and n.serving]
        node = self.nodes[name]
        if len(self.nodes) > 2 and not node.leader:
            assert any(other.synchronous for other in others)
        leader = next(node for node in self.nodes.values() if node.leader)
        # A standby that restarts before its primary was lowered keeps the old value.
        waits = node.lowering and not node.leader and leader.lowering
        self.nodes[name] = replace(node, pending=waits, lowering=waits)

    def _switch(self, following: Next) -> None:
        self.switchovers += 1
        able = [n for n in self.nodes.values() if n.eligible and n.synchronous and not n.leader]
        new = self.nodes[following.candidate] if following.candidate else able[-1]
        old = self.nodes[following.member]
        assert new.serving
        assert new.synchronous
        self.nodes[old.name] = replace(
            old, leader=False, synchronous=True, pending=False, lowering=False
        )
        self.nodes[new.name] = replace(new, leader=True, synchronous=False)


@given(pending=st.lists(st.booleans(), min_size=1, max_size=6), lowering=st.booleans())
def test_rolling_disturbs_one_at_a_time_and_ends(*, pending: list[bool], lowering: bool) -> None:
    nodes = {
        f"n{i}": Node(f"n{i}", i == 0, True, i != 0, waits, waits and lowering)
        for i, waits in enumerate(pending)
    }
    world = World(nodes)
    for _ in range(3 * len(nodes) + 1):
        following = rolling_restart.roll(world.view())
        if following.do is Do.DONE:
            break
        assert following.do in (Do.RESTART, Do.SWITCHOVER), following.reason
        world.act(following)
        assert sum(node.leader for node in world.nodes.values()) == 1
    assert not any(node.pending for node in world.nodes.values())
    assert world.switchovers <= 1


@st.composite
def views(draw: st.DrawFn) -> View:
    flags = draw(st.lists(st.tuples(*[st.booleans()] * 4), min_size=1, max_size=5))
    lead = draw(st.integers(-1, 4))
    nodes = tuple(
        Node(f"n{i}", i == lead, serving, sync, pending, lowering)
        for i, (serving, sync, pending, lowering) in enumerate(flags)
    )
    return view(*nodes, strict=draw(st.booleans()), paused=draw(st.booleans()))


@given(views(), st.integers(0, 4))
def test_no_decision_ever_takes_a_second_member_or_the_last_standby(seen: View, which: int) -> None:
    name = f"n{which % len(seen.nodes)}"
    for following, member in (
        (rolling_restart.roll(seen), None),
        (rolling_restart.disturb(seen, name), name),
    ):
        moved = member if following.do is Do.GO else following.member
        node = seen.node(moved or "")
        if following.do in (Do.GO, Do.RESTART, Do.SWITCHOVER) and node and node.serving:
            others = [n for n in seen.nodes if n.name != node.name]
            assert all(n.serving for n in others)
            assert not (seen.paused and others)
        if following.do is Do.SWITCHOVER:
            could = [n for n in seen.nodes if n.name != following.member and n.synchronous]
            chosen = [n for n in could if following.candidate in ("", n.name)]
            assert chosen
            assert all(n.serving for n in chosen)
            assert following.candidate or not any(n.pending for n in could)
    gone = seen.node(name)
    if rolling_restart.remove(seen, name).do is Do.GO and gone and seen.strict:
        left = [n for n in seen.nodes if n.name != name and n.serving and not n.leader]
        assert left
        assert not gone.leader


class TestDoesNotComeBack:
    DOWN = standby("c", serving=False, failed=True)

    def test_it_ends_the_change_before_anybody_else_is_disturbed(self) -> None:
        seen = view(replace(LEADER, pending=True), standby("b", pending=True), self.DOWN)
        assert rolling_restart.roll(seen, {"c"}) == Next(Do.UNDO, "it does not start", "c")

    def test_after_an_interruption_it_is_started_once_more(self) -> None:
        """The stack file may have been corrected meanwhile."""
        seen = view(LEADER, standby("b", pending=True), self.DOWN, changing=True)
        assert rolling_restart.roll(seen) == Next(Do.RESTART, "it does not run", "c")

    def test_one_that_has_gone_silent_is_waited_for(self) -> None:
        seen = view(LEADER, standby("b"), expected=frozenset("abc"))
        assert rolling_restart.roll(seen).do is Do.DONE
        assert rolling_restart.roll(seen, {"c"}) == Next(Do.WAIT, "not serving: c")

    def test_where_nothing_was_changed_it_is_not_the_settings(self) -> None:
        assert rolling_restart.roll(view(LEADER, standby("b"), self.DOWN)).do is Do.DONE
        pending = view(LEADER, standby("b", pending=True), self.DOWN)
        assert rolling_restart.roll(pending) == Next(Do.WAIT, "not serving: c")


@dataclass
class Changing:
    """A cluster whose parameter is changed; `unable` are members that do not start with it.

    `former` is kept beside the new value while the change is under way, as `settings.FORMER` is.
    """

    runs: dict[str, str]
    unable: frozenset[str]
    leader: str = "n0"
    value: str = "old"
    former: str | None = None

    def view(self, *, trying: bool = False) -> View:
        """What is seen; of members that do not start, also while Patroni is `trying` again."""
        nodes = (
            Node(
                name,
                leader=name == self.leader,
                serving=bool(value),
                synchronous=name != self.leader,
                pending=bool(value) and value != self.value,
                failed=not value and not trying,
                starting=not value and trying,
            )
            for name, value in self.runs.items()
        )
        return view(*nodes, changing=self.former is not None)

    def start(self, name: str) -> None:
        able = self.value == "old" or name not in self.unable
        self.runs[name] = self.value if able else ""
        if not able and name == self.leader and len(self.runs) > 1:
            self.leader = next(other for other in self.runs if self.runs[other])

    def up(self) -> Iterator[None]:
        """One `up`, which may be interrupted at each yield, and ends by itself."""
        if self.value == "old":
            self.value, self.former = "new", "old"
            yield
        tried: list[str] = []
        while (following := rolling_restart.roll(self.view(), tried)).do is not Do.DONE:
            assert following.do in (Do.RESTART, Do.SWITCHOVER, Do.UNDO), following
            if not all(self.runs.values()):
                assert rolling_restart.roll(self.view(trying=True), tried).do is Do.WAIT
            if following.do is Do.UNDO:
                self.value, self.former = "old", None
                yield
                self.start(following.member)
                return
            down = [name for name, value in self.runs.items() if not value]
            assert not set(down) - {following.member}, "a second member is disturbed"
            if following.do is Do.SWITCHOVER:
                assert not down, "a switchover follows a failure"
                others = [name for name in self.runs if name != following.member]
                self.leader = following.candidate or others[0]
            tried.append(following.member)
            self.start(following.member)
            yield
        assert all(self.runs.values()), "it is called done while a member is down"
        self.former = None


@given(
    count=st.integers(1, 5),
    unable=st.frozensets(st.sampled_from(["n0", "n1", "n2", "n3", "n4"])),
    stops=st.lists(st.integers(0, 8), max_size=4),
)
def test_an_interrupted_change_ends_whole_with_the_new_settings_or_the_former(
    count: int, unable: frozenset[str], stops: list[int]
) -> None:
    names = [f"n{number}" for number in range(count)]
    world = Changing(dict.fromkeys(names, "old"), unable & set(names))
    for stop in stops:
        for _ in zip(range(stop), world.up(), strict=False):
            assert sum(not value for value in world.runs.values()) <= 1
    for _ in world.up():
        assert sum(not value for value in world.runs.values()) <= 1
    assert all(world.runs.values()), "a member stays down"
    assert world.value == ("old" if world.unable else "new")
    if not world.unable:
        assert set(world.runs.values()) == {"new"}
    assert world.former is None


def test_standbys_go_ahead_with_what_the_leader_need_not_lower_first() -> None:
    leader, lowering = replace(LEADER, pending=True), standby("b", pending=True, lowering=True)
    seen = view(leader, lowering, standby("c", pending=True))
    assert rolling_restart.roll(seen, standbys_only=True) == Next(Do.RESTART, "", "c")
    seen = view(leader, lowering, standby("c"))
    assert rolling_restart.roll(seen, standbys_only=True).do is Do.DONE


def test_a_member_that_was_restarted_takes_over_before_one_that_will_be() -> None:
    seen = view(LEADER, standby("b"), standby("c"), preferred=frozenset("c"))
    assert rolling_restart.disturb(seen, "a") == Next(Do.SWITCHOVER, "", "a", "c")
    assert rolling_restart.disturb(replace(seen, preferred=frozenset("bc")), "a").candidate == ""
