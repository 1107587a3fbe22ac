"""A look: what could not be seen is not known, and nobody is waited for too long."""

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from typing import cast

import pytest

from pgstead.agent.failover.cluster import LeaderKey, Member
from pgstead.clients.etcd import EtcdError
from pgstead.clients.http import Unreachable
from pgstead.errors import ClientError, PlatformError
from pgstead.membership import TlsClient
from pgstead.operations.availability.sentinel import ReconnectingPlatform
from pgstead.platforms.base import Platform, Power, SilentHost
from pgstead.sentinel import observer as module
from pgstead.sentinel.observation import Dcs, Machine
from pgstead.sentinel.observer import TOO_LATE, Observer
from pgstead.sentinel.store import Store
from pgstead.sentinel.target import Place, Target
from pgstead.waiting import wait

TLS = TlsClient("", "", "")
MEMBERS = tuple(Place(name, f"m-{name}", "127.9.0.1", 4443) for name in ("a", "b"))
TARGET = Target("main", "/service/main/", MEMBERS, (("127.9.0.9", 2379),), TLS, TLS, "made-up")
DCS = Dcs(LeaderKey("a", 7, 12), fenced={"m-b": "boot", "gone": "boot"})


class Fakes:
    """Etcd, a platform and a hold."""

    def __init__(self) -> None:
        self.error: ClientError | None = None
        self.campaigned: list[str] = []
        self.powers: dict[str, Power | PlatformError] = {
            "m-a": Power(True, "1"),
            "m-b": Power(False),
        }
        self.hangs: threading.Event | None = None

    def read(self) -> Dcs:
        if self.error:
            raise self.error
        return DCS

    def campaign(self, active: str) -> None:
        self.campaigned.append(active)

    def power(self, machine: str) -> Power:
        if self.hangs and machine == "m-a":
            self.hangs.wait(10)
        found = self.powers[machine]
        if isinstance(found, PlatformError):
            raise found
        return found

    def holder(self) -> str:
        return "`pgstead up`"

    @contextmanager
    def taken(self) -> Iterator[bool]:
        yield True


@pytest.fixture
def fakes() -> Fakes:
    return Fakes()


@pytest.fixture
def observer(fakes: Fakes) -> Iterator[Observer]:
    made = Observer(TARGET, cast("Store", fakes), fakes, fakes, lambda: frozenset({"m-b"}))
    yield made
    made.close()


def test_a_calm_look_asks_etcd_and_the_machines_that_matter(
    fakes: Fakes, observer: Observer
) -> None:
    seen = observer.look(False)
    assert seen.dcs == DCS
    assert seen.machines == {"m-a": Machine(True, "1"), "m-b": Machine(False)}
    assert seen.members is None
    assert seen.leaders == Machine(True, "1")
    assert (seen.held, seen.later) == ("`pgstead up`", frozenset({"m-b"}))
    assert seen.at <= seen.until
    assert fakes.campaigned == [""]


def test_a_close_look_asks_every_member(
    observer: Observer, monkeypatch: pytest.MonkeyPatch
) -> None:
    def asked(place: Place, target: Target, *, leads: bool) -> Member:
        assert target is TARGET
        return Member(place.name, answers=not leads)

    monkeypatch.setattr(module, "_asked", asked)
    seen = observer.look(True)
    assert seen.leader_answers is False
    assert [one.name for one in seen.others] == ["b"]


def test_a_slow_leader_is_asked_once_and_its_answer_counts_only_for_the_next_look(
    observer: Observer, monkeypatch: pytest.MonkeyPatch
) -> None:
    answer, names = threading.Event(), []

    def asked(place: Place, _target: Target, *, leads: bool) -> Member:
        names.append(place.name)
        return Member(place.name, answers=not leads or answer.wait(60))

    def answer_late() -> None:
        answer.set()
        observer.unanswered["a"].result(60)
        answer.clear()

    monkeypatch.setattr(module, "_asked", asked)
    assert [observer.look(True).leader_answers for _ in range(2)] == [False, False]
    answer_late()
    assert observer.look(True).leader_answers is True
    assert sorted(names) == ["a", "b", "b", "b"]

    observer.look(True)
    answer_late()
    observer.look(False)
    assert observer.look(True).leader_answers is False
    answer.set()


@pytest.mark.parametrize(
    ("error", "words"),
    [
        (Unreachable("GET https://127.9.0.9:2379: no answer"), "no member answers in time"),
        (EtcdError("etcd says: it", "it"), "etcd says: it"),
    ],
)
def test_without_etcd_nothing_else_is_asked(
    fakes: Fakes, observer: Observer, error: ClientError, words: str
) -> None:
    fakes.error = error
    seen = observer.look(True)
    assert (seen.dcs, seen.trouble, seen.machines, seen.members) == (None, words, {}, None)
    assert seen.key is None
    assert seen.leaders.on is None


def test_a_platform_that_cannot_tell(fakes: Fakes, observer: Observer) -> None:
    fakes.powers["m-a"] = PlatformError("its host is down")
    assert observer.look(False).leaders == Machine(None, reason="its host is down")


def test_a_platform_that_hangs_keeps_nobody_waiting_and_its_late_answer_does_not_count(
    fakes: Fakes, observer: Observer
) -> None:
    observer.power_seconds = 0.05
    fakes.hangs = threading.Event()
    assert observer.look(False).leaders == TOO_LATE
    asked = observer.late["m-a"]
    assert observer.look(False).leaders == TOO_LATE
    assert observer.late["m-a"] is asked  # it is asked once, not again and again
    fakes.hangs.set()
    asked.result(10)
    fakes.powers["m-a"] = Power(False)
    observer.power_seconds = 10.0
    assert observer.look(False).leaders == Machine(False)


def test_a_platform_that_failed_is_made_anew() -> None:
    made: list[Fakes] = []

    def make() -> Platform:
        made.append(Fakes())
        if len(made) == 1:
            made[0].powers["m-a"] = PlatformError("its host is down")
        return cast("Platform", made[-1])

    ground = ReconnectingPlatform(make)
    with pytest.raises(PlatformError, match="its host is down"):
        ground.power("m-a")
    assert ground.power("m-a").on
    assert ground.power("m-a").on
    assert len(made) == 2


def test_a_silent_host_that_had_another_stack_is_spared() -> None:
    class SharedHost(Fakes):
        def stacks_beside_machine(self, machine: str) -> tuple[str, ...]:
            return ("crm",) if machine == "m-a" else ()

    host = SharedHost()
    platform = ReconnectingPlatform(lambda: cast("Platform", host), switches_hosts=True)
    host.powers["m-c"] = Power(on=True, host=SilentHost("m-c"))
    unknown = platform.power("m-c").host
    assert unknown is not None
    assert "has not told this sentinel" in unknown.spared
    for machine in ("m-b", "m-a"):
        assert platform.power(machine).host is None
        host.powers[machine] = Power(on=True, host=SilentHost(machine))
    spared = SilentHost("m-a", "that would stop the stack crm too")
    wait(lambda: platform.power("m-a").host == spared, deadline=30, what="the host's stacks")
    wait(lambda: platform.power("m-b").host == SilentHost("m-b"), deadline=30, what="no stacks")
