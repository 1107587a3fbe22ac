"""The task `readiness` reports what lasts, and starts Patroni's interpreter seldom."""

from __future__ import annotations

from dataclasses import dataclass, field
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from patroni.watchdog import Watchdog

from pgstead.agent.daemon.keys import HOLD_KEY
from pgstead.agent.daemon.libpq import SqlError
from pgstead.agent.daemon.member import Tls
from pgstead.agent.daemon.tasks import Agent
from pgstead.agent.failover import readiness
from pgstead.agent.patroni import watchdog
from support.agent_views import ADDRESSES, Keys, config, leader, member, stored, view


def listed(name: str, state: str = "running") -> Keys:
    return member(name, api_url=name, state=state)


@dataclass
class Machine:
    """The member b. `unreachable` are the members that answer neither its Patroni nor its guard."""

    agent: Agent
    settings: dict[str, Any]
    keys: Keys = field(default_factory=lambda: listed("a") | listed("b") | listed("c"))
    failure: str = ""
    unreachable: str = ""
    watchdog_failed: bool = False
    now: float = 0.0
    trials: int = 0

    def __post_init__(self) -> None:
        self.readiness = readiness.Readiness(self.agent, self.settings)

    def try_patroni(self, _settings: object, urls: list[str]) -> tuple[str, dict[str, str]]:
        self.trials += 1
        return self.failure, {
            url: f"error {self.trials}" for url in urls if url in self.unreachable
        }

    def ask_postgres(self, session: Any) -> None:
        if session.address in map(ADDRESSES.get, self.unreachable):
            raise SqlError("refused")

    def run(self, seconds: int) -> list[str]:
        """All problems that it has reported meanwhile."""
        reported: list[str] = []
        for _ in range(seconds // 10):
            self.now += 10
            self.readiness.round()
            reported += self.agent.reports.get("readiness", {}).get("problems", ())
        return list(dict.fromkeys(reported))


@pytest.fixture
def machine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Machine:
    (tmp_path / "postgres").symlink_to("/bin/true")
    own: Any = SimpleNamespace(name="b", api="", tls=Tls(""), programs=str(tmp_path))
    roster = {"addresses": {name: ADDRESSES[name] for name in "abc"}, "never_lead": []}
    settings = {"patroni": str(tmp_path / "patroni"), "configuration": "", "roster": roster}
    made = Machine(Agent(own, str(tmp_path)), settings)
    for name, value in {
        "time": SimpleNamespace(monotonic=lambda: made.now),
        "read_view": lambda _: view(made.keys),
        "_try_patroni": made.try_patroni,
        "wal_session": lambda _, address: SimpleNamespace(address=address, close=lambda: None),
        "read_wal_report": made.ask_postgres,
    }.items():
        monkeypatch.setattr(readiness, name, value)
    monkeypatch.setattr(watchdog, "WATCHDOG_DEVICE", str(tmp_path / "watchdog"))
    monkeypatch.setattr(
        watchdog, "web_request", lambda *_: (200, {"watchdog_failed": made.watchdog_failed})
    )
    return made


def test_an_idle_member_makes_a_trial_every_five_minutes(machine: Machine) -> None:
    assert (machine.run(3600), machine.trials) == ([], 12)


def test_a_new_interpreter_is_tried_at_once(machine: Machine) -> None:
    machine.run(10)
    machine.failure = "No module named 'patroni'"
    Path(machine.settings["patroni"]).with_name("python3").touch()
    assert machine.run(40) == ["its Patroni could not start again: No module named 'patroni'"]
    machine.failure = ""
    machine.run(30)
    assert machine.agent.reports["readiness"] == {}


def test_a_server_whose_program_was_removed_is_reported_at_once(machine: Machine) -> None:
    machine.run(10)
    program = Path(machine.agent.member.programs, "postgres")
    program.unlink()
    (problem,) = machine.run(40)
    assert problem.startswith("its PostgreSQL could not start again: ")
    assert str(program) in problem


def test_a_running_member_that_cannot_be_asked_is_reported_whatever_the_words(
    machine: Machine,
) -> None:
    machine.unreachable = "c"
    assert machine.run(40) == [
        "its Patroni cannot ask c: error 2",
        "it cannot ask the PostgreSQL of c: refused",
    ]


@pytest.mark.parametrize("later", [{"members/c": None}, listed("c", "stopped")])
def test_a_member_that_has_died_or_stopped_is_no_problem_of_the_others(
    machine: Machine, later: Keys
) -> None:
    machine.keys |= config(ttl=55)
    machine.unreachable = "c"
    assert machine.run(60) == []
    machine.keys |= later
    assert machine.run(600) == []


def test_members_that_join_or_leave_are_not_asked(machine: Machine) -> None:
    machine.keys |= listed("d") | listed("c", "creating replica")
    machine.unreachable = "cd"
    assert machine.run(600) == []


def test_no_trial_is_made_while_a_command_changes_the_cluster(machine: Machine) -> None:
    machine.keys[HOLD_KEY], machine.failure = stored("`pgstead up`"), "half a certificate"
    assert (machine.run(600), machine.trials) == ([], 0)


def test_a_member_without_its_watchdog_gets_no_leader_key(machine: Machine) -> None:
    machine.run(10)  # the next regular trial is five minutes away
    machine.watchdog_failed = True
    assert machine.run(40) == [machine.agent.reports["readiness"]["unfit"]]
    machine.watchdog_failed = False
    machine.run(10)
    assert machine.agent.reports["readiness"] == {}


def test_a_watchdog_that_runs_on_a_standby_is_another_programs(
    machine: Machine, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    state = tmp_path / "state"
    monkeypatch.setattr(watchdog, "WATCHDOG_STATE", str(state))
    state.write_text("active\n")
    assert machine.run(400) == [], "its Patroni leads without a watchdog"
    machine.settings["needs_watchdog"] = True
    assert "another program holds its watchdog" in machine.run(400)[0]
    state.write_text("inactive\n")
    machine.run(30)
    assert machine.run(400) == []
    state.write_text("active\n")
    machine.keys |= leader("b")
    assert machine.run(400) == []


def test_the_cause_of_an_unusable_watchdog_is_named(
    machine: Machine, monkeypatch: pytest.MonkeyPatch
) -> None:
    def problem() -> str:
        return watchdog.watchdog_problem(machine.agent.member)

    assert problem() == ""
    machine.watchdog_failed = True
    assert "watchdog is missing; `pgstead up` loads its kernel module" in problem()
    Path(watchdog.WATCHDOG_DEVICE).touch()
    assert "Patroni could not activate" in problem()
    monkeypatch.setattr("os.access", lambda *_: False)  # root may write to any file
    assert "postgres may not write to" in problem()


def test_a_member_that_never_leads_only_needs_to_start(machine: Machine) -> None:
    machine.settings["roster"]["never_lead"] = ["b"]
    machine.watchdog_failed, machine.unreachable, machine.failure = True, "ac", "no Python"
    assert machine.run(40) == ["its Patroni could not start again: no Python"]


def test_patroni_checks_a_required_watchdog_without_arming_it(tmp_path: Path) -> None:
    """`watchdog_failed` in its answers is the opposite of `is_healthy`."""
    device = tmp_path / "watchdog"
    settings: Any = {"mode": "required", "device": str(device)}
    patronis = Watchdog({"ttl": 20, "loop_wait": 2, "watchdog": settings})
    assert not patronis.is_healthy
    device.touch()
    assert patronis.is_healthy
    assert not patronis.is_running


def test_patroni_gives_up_a_watchdog_that_it_could_not_activate(tmp_path: Path) -> None:
    device = tmp_path / "watchdog"
    settings: Any = {"mode": "required", "device": str(device)}
    patronis = Watchdog({"ttl": 20, "loop_wait": 2, "watchdog": settings})
    assert not patronis.activate()
    device.touch()
    assert not patronis.is_healthy
