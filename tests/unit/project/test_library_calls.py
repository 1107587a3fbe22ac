"""The names of 0.1.0 to 0.3.0 still do what they did."""

import dataclasses
import runpy
from contextlib import ExitStack, nullcontext
from pathlib import Path
from typing import Any
from unittest import mock

import pytest
from pgstead.operations.asking import Asking
from pgstead.operations.logs import logs
from pgstead.operations.up import up
from pgstead.sentinel.holding import FileHold
from pydantic import TypeAdapter, ValidationError

from pgstead import Finding, _moved, spec
from pgstead.clusters.condition import Problem
from pgstead.errors import Refused, SpecError, StateError
from pgstead.operations import addresses, drafting, drill_ground, platforms, sentinel
from pgstead.operations.session import Session, open_session
from pgstead.spec import rules, timing_settings, timing_target
from pgstead.spec.cluster import Identifier
from pgstead.spec.models import milliseconds

STACK = """
name: shop
platform: {kind: memory}
cluster: {postgres: {members: 2}, etcd: {members: 1}, load_balancer: {members: 1}}
"""

NEED_SERVERS = (
    "status.status",
    "inspection.activity",
    "inspection.queries",
    "inspection.tables",
    "inspection.terminate",
    "switchover.switchover",
    "failover.failover",
    "promote.promote",
    "logs.logs",
    "backups.take.backup",
    "backups.take.restore_point",
    "backups.restore.restore",
)
"""Operations of the examples whose calls are only checked against their signatures."""


@pytest.fixture
def file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.delenv("XDG_CONFIG_HOME", raising=False)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("socket.socket.connect", lambda *_: pytest.fail("no server exists"))
    (tmp_path / "pgstead.yaml").write_text(STACK)
    return tmp_path / "pgstead.yaml"


def test_the_examples_of_earlier_manuals(file: Path, capsys: pytest.CaptureFixture[str]) -> None:
    with ExitStack() as patches:
        patched = [
            patches.enter_context(mock.patch(f"pgstead.operations.{name}", autospec=True))
            for name in NEED_SERVERS
        ]
        runpy.run_path(str(Path(__file__).with_name("releases") / "examples.py"))
    assert all(one.called for one in patched)
    assert "machine.postgres-1 create" in capsys.readouterr().out


def test_the_calls_of_the_first_release_on_a_running_stack(file: Path) -> None:
    up(file, Asking(lambda _: True, lambda: nullcontext(mock.Mock())))
    with open_session(file) as session:
        addresses.settle(session)
        assert platforms.providers(session).keys() >= {"machine", "etcd", "patroni", "postgres"}
        assert platforms.removers(session).keys() == session.providers.keys()
        assert platforms.leaders(session) == frozenset()
        assert platforms.Inside().observe({"etcd.shop": None}) == {"etcd.shop": None}
        assert sentinel.machines(session) == sentinel.events(session, 5) == ()
        machines, digest = session.machines, session.materials.digest
        assert len(session.platform.lower(machines, digest)) == len(machines)
        assert sentinel.FreshGround(lambda: sentinel.new_platform(session)).power("etcd-1").on
        session.client_folder.mkdir(exist_ok=True)
        session.sentinel_hold.touch()  # as a sentinel does at its start
        with sentinel.standing_still(session, sentinel.SPARED):
            assert FileHold(session.sentinel_hold).holder()
        assert not FileHold(session.sentinel_hold).holder()
        with (
            mock.patch("pgstead.operations.drill._trouble", return_value="no leader"),
            pytest.raises(Refused, match="no leader"),
        ):
            drill_ground.make(session, 1.0, print)
        found = drafting.Chosen(session.state.stack_id, session.platform.found())
    with drafting.drafted(file, spec.load(file), None, found) as draft:
        assert len(draft.state.recorded()) == len(machines)


def test_logs_with_lines_gives_each_service_in_turn(file: Path) -> None:
    with pytest.raises(StateError, match="is not up"):
        next(logs(file, "postgres-1", None, follow=False, lines=1))
    services = [mock.Mock(guest_only=False), mock.Mock(guest_only=False)]
    services[0].name, services[1].name = "patroni", "fluent-bit"
    session = mock.Mock()
    session.machine.return_value.software.services = services
    session.machine.return_value.name = "postgres-1"
    session.platform.reach.return_value.logs = lambda name, *, follow, lines: (
        [f"INFO: no action. {name} {follow}"] * lines
    )
    with mock.patch("pgstead.operations.logs.open_session", return_value=nullcontext(session)):
        assert list(logs(file, "postgres-1", None, follow=False, lines=2)) == [
            *["INFO: no action. patroni False"] * 2,
            *["INFO: no action. fluent-bit False"] * 2,
        ]
        followed = logs(file, "postgres-1", "patroni", follow=True, lines=1)
        assert list(followed) == ["INFO: no action. patroni True"]
        with pytest.raises(SpecError, match="one service"):
            next(logs(file, "postgres-1", None, follow=True, lines=1))


def test_a_stack_and_a_session_take_the_order_of_either_release(file: Path) -> None:
    stack = spec.load(file)
    second = {one.name: getattr(stack, one.name) for one in dataclasses.fields(stack)}
    del second["staging"], second["rotation"]  # neither had them
    first = {name: value for name, value in second.items() if name not in ("backup", "alerts")}
    assert spec.Stack(*first.values()) == spec.Stack(**first) == spec.Stack(*second.values())
    assert spec.Stack(**first) == dataclasses.replace(stack) == stack
    for stand_ins in (None, mock.Mock()):
        start = (file, stack, None, None, (), None)
        assert Session(*start, stand_ins) == Session(*start, {}, stand_ins)


def test_the_members_that_left_the_session_still_work(file: Path) -> None:
    with open_session(file, command="up") as opened:
        session: Any = opened
        for name, member in _moved.DELEGATES["operations.session"]["Session"].items():
            if isinstance(member, property):
                getattr(session, name)
        for name in ("must_be_at_home", "must_have_state", "settle"):
            assert getattr(session, name)() is None
        session.hold_agents("up")
        session.spare({})
        with session.agents_held("up"), session.sentinels_held("up"):
            assert session.sentinel_hold == opened.client_folder / "sentinel.hold"

        session.journal("note").write([1])
        assert opened.journal.entry("note").read() == [1]
        opened.client_folder.mkdir(exist_ok=True)
        session.broken.write_text("[]")
        assert opened.journal.has_damage
        assert not session.left_broken  # this command has the lock
        opened.journal.entry("upgrade").write({"unknown": 1})
        assert session.upgrading.exists()
        assert list(session.unfinished) == ["upgrade"]
        with pytest.raises(Refused, match="a major upgrade"):
            session.must_be_finished("up")


@pytest.mark.parametrize(
    ("method", "dropped"),
    [
        ("ask_hosts_anew", {"platform"}),
        ("build_anew", {"blueprint", "machines", "desired"}),
        ("begin_anew", {"blueprint", "machines", "desired"}),
        ("read_materials_anew", {"materials", "blueprint", "machines", "desired"}),
    ],
)
def test_a_session_drops_the_same_parts(file: Path, method: str, dropped: set[str]) -> None:
    parts = ("desired", "machines", "blueprint", "materials", "platform")
    with open_session(file, command="up") as session:
        before = {name: getattr(session, name) for name in parts}
        getattr(session, method)()
        assert session.is_built == ("blueprint" not in dropped)
        assert {name for name in parts if getattr(session, name) is not before[name]} == dropped


def test_a_problem_takes_its_arguments_by_name() -> None:
    problem = Problem(words="db1: the disk is full", about="db1 disk")
    assert (problem, problem.about) == ("db1: the disk is full", "db1 disk")
    assert isinstance(Finding("it is down"), Problem)
    assert not isinstance("it is down", Problem)


def test_the_helpers_of_the_first_release_for_stack_files() -> None:
    cluster = spec.Cluster.model_validate(
        {"etcd": {"members": 2}, "load_balancer": {"api": {"port": 5432}}}
    )
    assert [path for path, _ in rules.refusals(cluster)] == [("load_balancer", "api", "port")]
    assert ("etcd", "members") in dict(rules.risks(cluster))
    assert rules.MANAGED["hot_standby"].startswith("is Patroni's")
    assert timing_settings.settings_of(cluster).etcd.members == 2
    assert timing_target.with_target({"target": "patroni"})["ttl"] == 30
    assert [milliseconds(text) for text in ("300ms", "2h", "7us")] == [300, 7_200_000, 0.007]
    with pytest.raises(ValueError, match="unit"):
        milliseconds("300")
    assert TypeAdapter(Identifier).validate_python("shop_1") == "shop_1"
    with pytest.raises(ValidationError):
        TypeAdapter(Identifier).validate_python("Shop")
