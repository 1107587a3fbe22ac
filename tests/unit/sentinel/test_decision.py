"""Each rule of the decision by itself, against a model of a cluster."""

from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import Any

import pytest

from pgstead.agent.failover.cluster import Sync
from pgstead.errors import PgsteadError
from pgstead.platforms.base import SilentHost
from pgstead.sentinel import invariants
from pgstead.sentinel.decision import decide
from pgstead.sentinel.evidence import Evidence
from pgstead.sentinel.observation import Machine, Seen
from pgstead.sentinel.steps import (
    Forget,
    Intervention,
    KeepWatching,
    Nominate,
    Note,
    PowerOff,
    Start,
    Step,
    SwitchHostOff,
    SwitchHostOn,
    TakeKey,
)
from support.sentinel_world import World

WATCHED = 5
"""Seconds after which a sentinel knows a healthy leader."""


def healthy() -> tuple[World, Iterator[Step]]:
    """A cluster that a sentinel has watched for a while; `a` leads."""
    world = World()
    steps = decide(world.look, "me")
    for _ in range(WATCHED):
        assert next(steps) == KeepWatching("a leads")
        world.second()
    return world, steps


def acts(world: World, steps: Iterator[Step], seconds: int, me: str = "me") -> list[Step]:
    """What is done in so many seconds, a few looks in each."""
    done: list[Step] = []
    for _ in range(seconds):
        for _ in range(4):
            step = next(steps)
            if isinstance(step, Intervention):
                world.act(step, me)
                done.append(step)
            world.settle()
        world.second()
    return done


def reason(world: World, steps: Iterator[Step], seconds: int = 8) -> str:
    """Why nothing is done in so many seconds: the last reason."""
    why = ""
    for _ in range(seconds):
        for _ in range(4):
            step = next(steps)
            assert isinstance(step, KeepWatching), step
            why = step.reason
        world.second()
    return why


def kinds(steps: list[Step]) -> list[type]:
    return [type(step) for step in steps]


def test_a_leader_whose_machine_is_off_loses_its_key_and_comes_back_as_a_standby() -> None:
    world, steps = healthy()
    world.power_off("a")
    done = acts(world, steps, 3)
    assert kinds(done) == [Note, TakeKey, Start, Forget]
    assert world.deleted == ["a"]
    assert world.servers["a"].lives
    assert world.writers() == ["b"]
    assert world.fenced == {}


def test_a_frozen_leader_is_powered_off_at_that_boot_before_its_key_is_taken() -> None:
    world, steps = healthy()
    world.servers["a"].frozen = True
    done = acts(world, steps, 8)
    assert kinds(done)[:3] == [Note, PowerOff, TakeKey]
    assert done[1] == PowerOff("a", "a-boot-1")
    assert world.writers() == ["b"]
    assert kinds(done)[3:] == [Start, Forget]


def test_a_machine_that_a_command_works_on_is_fenced_but_not_started() -> None:
    world, steps = healthy()
    world.held_machines = frozenset({"a"})
    dead(world)
    assert kinds(acts(world, steps, 9))[-1] is TakeKey
    world.held_machines = frozenset()
    assert kinds(acts(world, steps, 3)) == [Start, Forget]


def test_the_furthest_standby_is_nominated_if_the_leader_had_dropped_all_of_them() -> None:
    world, steps = healthy()
    world.power_off("a")
    world.sync = Sync("a")
    world.servers["c"].position += 1
    assert acts(world, steps, 30) == [Nominate("c")]
    assert world.writers() == ["c"]


def test_a_standby_that_is_alone_is_not_nominated() -> None:
    world, steps = healthy()
    world.power_off("a")
    world.power_off("b")
    world.sync = Sync("a")
    assert reason(world, steps, 30) == "there is no leader: Patroni is electing one"


def test_the_silent_host_of_a_leader_is_switched_off_and_on_again() -> None:
    world, steps = healthy()
    world.unplug("a")
    done = acts(world, steps, 9)
    assert kinds(done)[:3] == [Note, SwitchHostOff, TakeKey]
    assert done[1] == SwitchHostOff("a", "host-a")
    assert world.writers() == ["b"]
    assert kinds(done)[3:] == [SwitchHostOn, Forget]
    assert world.servers["a"].on


def test_a_sentinel_that_was_just_started_fences_a_silent_host() -> None:
    world, _ = healthy()
    world.unplug("a")
    assert SwitchHostOff("a", "host-a") in acts(world, decide(world.look, "me"), 9)


def test_somebody_is_asked_to_switch_a_host_on_that_the_sentinel_cannot_start() -> None:
    world, steps = healthy()
    world.can_start = False
    world.unplug("a")
    assert acts(world, steps, 9)[3:] == [Forget("a", "host-a")]
    assert world.servers["a"].host_off
    assert acts(world, steps, 9) == []


def test_a_host_that_lost_its_power_is_not_waited_for() -> None:
    world, steps = healthy()
    world.power_off("a")
    world.servers["a"].host_off = True
    world.spared, world.quorum_without = "nobody agreed", False  # nothing is switched off
    assert kinds(acts(world, steps, 3))[:2] == [Note, TakeKey]


@pytest.mark.parametrize(
    ("change", "words"),
    [
        ({"spared": "this sentinel runs on it"}, "stays on: this sentinel runs on it"),
        ({"quorum_without": False}, "etcd would have no quorum without host host-a"),
    ],
)
def test_a_silent_host_stays_on(change: dict[str, object], words: str) -> None:
    world, steps = healthy()
    for name, value in change.items():
        setattr(world, name, value)
    world.unplug("a")
    assert words in reason(world, steps)


def test_a_silent_host_stays_on_while_its_leader_still_sends_wal_or_answers() -> None:
    world, steps = healthy()
    world.servers["a"].paced = False  # its lease is not renewed, and only its host is silent

    def look(closely: bool) -> Seen:  # noqa: FBT001 - `decision.Look`
        seen = world.look(closely)
        machine = Machine(on=True, host=SilentHost("host-a"))
        return replace(seen, machines={**seen.machines, "a": machine})

    steps = decide(look, "me")
    assert "but it answers" in reason(world, steps)
    world.servers["a"].deaf = True
    assert kinds(acts(world, steps, 8)) == [Note]  # it still sends WAL


@pytest.mark.parametrize(
    ("change", "rule"),
    [
        ({"host": SilentHost("host-a", "nobody agreed")}, "only if the user agreed"),
        ({"host": None}, "only a host that does not answer"),
        ({"host": SilentHost("other")}, "only a host that does not answer"),
        ({"quorum_without": None}, "etcd keeps its quorum"),
    ],
)
def test_no_step_may_break_a_rule_about_hosts(change: dict[str, Any], rule: str) -> None:
    world, _ = healthy()
    world.unplug("a")
    evidence = Evidence()
    for _ in range(6):
        world.second()
        evidence = evidence.after(world.look(True))
    world.fenced["a"] = ""
    seen, step = world.look(True), SwitchHostOff("a", "host-a")
    invariants.check(step, evidence, seen, "me")
    if "host" in change:
        machine = replace(seen.machines["a"], **change)
        seen = replace(seen, machines={**seen.machines, "a": machine})
    else:
        seen = replace(seen, **change)
    with pytest.raises(invariants.Unsafe, match=rule):
        invariants.check(step, evidence, seen, "me")


def test_a_leader_that_is_frozen_is_left_alone_until_standbys_receive_no_more() -> None:
    world, steps = healthy()
    world.servers["a"].frozen = True
    assert reason(world, steps, 4) == "a is silent, but still sends WAL to b, c"


def test_one_look_at_a_machine_that_is_off_is_not_enough() -> None:
    world, steps = healthy()
    world.power_off("a")
    assert next(steps) == KeepWatching("a, the leader's machine, is off", closely=True)
    world.start("a")
    world.settle()
    assert next(steps) == KeepWatching("a leads")


Fault = Callable[[World], None]


def dead(world: World) -> None:
    world.power_off("a")


def frozen(world: World) -> None:
    world.servers["a"].frozen = True


@pytest.mark.parametrize("fault", [dead, frozen])
@pytest.mark.parametrize(
    ("change", "words"),
    [
        ({"quorum": False}, "etcd has no quorum"),
        ({"paused": True}, "Patroni is paused"),
        ({"held": "`pgstead up`"}, "`pgstead up` is changing the stack"),
        ({"active_sentinel": "another"}, "another sentinel is active: another"),
        ({"active_sentinel": ""}, "another sentinel is active: none yet"),
        ({"rests_until": 200}, "the last fencing was only a moment ago"),
    ],
)
def test_it_stands_still(fault: Fault, change: dict[str, object], words: str) -> None:
    world, steps = healthy()
    fault(world)
    for key, value in change.items():
        setattr(world, key, value)
    assert words in reason(world, steps)
    assert world.deleted == []


@pytest.mark.parametrize("fault", [dead, frozen])
def test_a_switchover_that_was_asked_for_is_patronis(fault: Fault) -> None:
    world, _ = healthy()
    steps = decide(lambda closely: _with(world.look(closely), failover=True), "me")
    for _ in range(WATCHED):
        next(steps)
        world.second()
    fault(world)
    assert "a switchover or failover is requested" in reason(world, steps)


def _with(seen: Seen, **changes: object) -> Seen:
    return replace(seen, dcs=replace(seen.dcs, **changes)) if seen.dcs else seen


@pytest.mark.parametrize("fault", [dead, frozen])
def test_nobody_is_fenced_whom_nobody_could_follow(fault: Fault) -> None:
    world, steps = healthy()
    world.power_off("c")
    fault(world)
    assert "a is not fenced: Patroni needs 2 of b, c; running standbys: b" in reason(world, steps)


@pytest.mark.parametrize("fault", [dead, frozen])
def test_under_load_a_standby_takes_over_that_has_all_that_was_confirmed(fault: Fault) -> None:
    world, steps = healthy()
    world.loaded = True
    acts(world, steps, 3)
    fault(world)
    assert kinds(acts(world, steps, 9))[-2:] == [Start, Forget]
    assert world.writers() == ["b"]
    assert world.lost == []


@pytest.mark.parametrize("fault", [dead, frozen])
def test_a_leader_is_not_fenced_while_patronis_limit_keeps_everybody_from_winning(
    fault: Fault,
) -> None:
    world, steps = healthy()
    world.loaded, world.most_lag = True, 10
    acts(world, steps, 3)
    fault(world)
    assert "too far behind: b, c (maximum_lag_on_failover is 10 bytes)" in reason(world, steps)


@pytest.mark.parametrize("fault", [dead, frozen])
def test_a_fenced_leader_comes_back_where_nobody_takes_over(fault: Fault) -> None:
    world, steps = healthy()
    fault(world)
    step = next(steps)
    while not isinstance(step, TakeKey):
        if isinstance(step, Intervention):
            world.act(step)
        world.second()
        step = next(steps)
    for name in ("b", "c"):
        world.servers[name].frozen = True
    world.act(step)
    assert "there is no leader" in reason(world, steps, 2)
    assert kinds(acts(world, steps, 5)) == [Start, Forget]
    assert world.writers() == ["a"]


def test_a_leader_that_was_powered_off_comes_back_before_its_lease_ends() -> None:
    """Its key could not be taken any more: a standby that should win has gone meanwhile."""
    world, steps = healthy()
    frozen(world)
    step = next(steps)
    while not isinstance(step, PowerOff):
        if isinstance(step, Intervention):
            world.act(step)
        world.second()
        step = next(steps)
    world.act(step)
    world.power_off("b")
    assert "a is not fenced: Patroni needs 2 of b, c" in reason(world, steps, 4)
    assert kinds(acts(world, steps, 3)) == [Start, Forget]
    assert world.writers() == ["a"]
    assert world.deleted == []


def test_a_platform_that_cannot_be_reached_means_to_wait_for_the_lease() -> None:
    world, steps = healthy()
    frozen(world)
    world.servers["a"].unseen = True
    said = reason(world, steps)
    assert said.startswith("cannot see whether a is on, so its lease has to expire")
    assert "its host does not answer" in said


def test_a_leader_that_answers_is_not_fenced_however_late_it_is() -> None:
    world, steps = healthy()
    world.servers["a"].paced = False
    assert reason(world, steps, 12) == "a did not renew its lease, but it answers"


def test_a_leader_that_answers_is_not_fenced_although_its_platform_says_that_it_is_off() -> None:
    world, _ = healthy()

    def wrong(closely: bool) -> Seen:  # noqa: FBT001 - `decision.Look`
        seen = world.look(closely)
        return replace(seen, machines={**seen.machines, "a": replace(seen.leaders, on=False)})

    steps = decide(wrong, "me")
    assert "the platform says that a is off, but it answers" in reason(world, steps)


def test_a_leader_that_streams_is_not_fenced_although_it_is_silent_and_late() -> None:
    world, steps = healthy()
    world.servers["a"].paced, world.servers["a"].deaf = False, True
    assert kinds(acts(world, steps, 12)) == [Note]
    assert next(steps) == KeepWatching("a is silent, but still sends WAL to b, c", closely=True)
    world.servers["a"].paced, world.servers["a"].deaf = True, False
    assert kinds(acts(world, steps, 2)) == [Forget]
    assert world.writers() == ["a"]


def test_a_leader_that_renews_is_not_fenced_although_it_is_silent() -> None:
    world, steps = healthy()
    world.servers["a"].deaf = True
    assert reason(world, steps, 12) == "a leads"


def test_a_leader_in_failsafe_mode_is_not_fenced() -> None:
    world, steps = healthy()
    leader = world.servers["a"]
    leader.cut_off = leader.deaf = True
    for server in world.servers.values():
        server.heard = 0  # so that streaming is not what saves it
    world._stream = lambda: None
    assert kinds(acts(world, steps, 8)) == [Note]
    assert next(steps) == KeepWatching(
        "a is silent, but still leads in failsafe mode", closely=True
    )


def test_a_machine_that_came_back_is_not_hit() -> None:
    world, steps = healthy()
    frozen(world)
    assert "still sends WAL" in reason(world, steps, 4)
    world.power_off("a")
    world.start("a")
    world.servers["a"].frozen = True  # it still boots
    said = reason(world, steps, 8)
    assert (
        said == "a is silent, but was not seen to lead since its start, so its lease has to expire"
    )


def test_a_sentinel_that_was_just_started_waits_for_the_lease_of_a_frozen_leader() -> None:
    world, _ = healthy()
    frozen(world)
    world.second()
    steps = decide(world.look, "me")
    assert "was not seen to lead since its start" in reason(world, steps, 10)


def test_a_leader_that_is_thawed_in_time_is_left_alone_and_its_note_goes() -> None:
    world, steps = healthy()
    frozen(world)
    for _ in range(30):
        step = next(steps)
        if isinstance(step, Note):
            world.act(step)
            break
        world.second()
    assert world.fenced == {"a": "a-boot-1"}
    world.servers["a"].frozen = False
    world.second()
    assert kinds(acts(world, steps, 2)) == [Forget]
    assert world.writers() == ["a"]
    assert world.deleted == []


def test_a_key_that_was_taken_anew_meanwhile_stays() -> None:
    world, steps = healthy()
    dead(world)
    step = next(steps)
    while not isinstance(step, TakeKey):
        if isinstance(step, Intervention):
            world.act(step)
        step = next(steps)
    world.start("a")
    world.settle()  # it takes the key with another lease
    world.power_off("a")
    with pytest.raises(PgsteadError, match="another one by now"):
        world.act(step)
    assert world.deleted == []


@pytest.mark.parametrize("fault", [dead, frozen])
@pytest.mark.parametrize("stopped_after", range(5))
def test_a_sentinel_that_is_stopped_after_a_step_is_followed_by_another(
    fault: Fault, stopped_after: int
) -> None:
    world, steps = healthy()
    fault(world)
    left = stopped_after
    while left:
        step = next(steps)
        if isinstance(step, Intervention):
            world.act(step)
            left -= 1
        world.settle()
        world.second()
    del steps
    assert len(world.writers()) < 2
    world.active_sentinel = "next"
    another = decide(world.look, "next")
    # The next one may know too little of a leader that still is frozen: its lease ends then.
    acts(world, another, 40, me="next")
    assert len(world.writers()) == 1
    assert world.servers["a"].on
    assert world.fenced == {}
