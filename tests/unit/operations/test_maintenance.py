"""How long maintenance drains, and what other commands do with hosts."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from types import SimpleNamespace

import pytest

from pgstead.clients.patroni import ClusterMember, ClusterView
from pgstead.clusters import drain
from pgstead.clusters.client_waits import client_waits
from pgstead.clusters.groups import PatroniScope, group
from pgstead.clusters.patroni import steps as patroni_steps
from pgstead.engine.resource import Step
from pgstead.errors import Refused, SpecError
from pgstead.operations.availability import switchover
from pgstead.operations.lifecycle.power import start
from pgstead.operations.lifecycle.up import up
from pgstead.operations.repairs import maintenance
from pgstead.operations.repairs.maintenance import Resting, begin
from pgstead.operations.session import RESTORE, open_session
from support.asking import ASKING
from support.simulation import give_abilities

STACK = """
name: rest
platform: {kind: memory}
cluster: {postgres: {members: 3}, etcd: {members: 3}, load_balancer: {members: 1}}
"""
HOSTS = {
    "db1": ("etcd-1", "postgres-1", "load-balancer-1"),
    "db2": ("etcd-2", "postgres-2"),
    "db3": ("etcd-3", "postgres-3"),
}


@pytest.fixture
def file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A stack whose machines share three hosts, of which db2 is in maintenance."""
    monkeypatch.setenv("HOME", str(tmp_path))
    give_abilities(
        monkeypatch,
        hosts=HOSTS,
        machines_on=lambda _, host: HOSTS[host],
        boot_of=lambda _, host: host,
        reboot=lambda *_: None,
    )
    path = tmp_path / "stack.yaml"
    path.write_text(STACK)
    up(path, ASKING)
    with open_session(path, command="maintenance") as session:
        session.state.note_maintenance({"db2": {"since": "today"}})
    return path


def test_up_leaves_its_machines_alone(file: Path) -> None:
    done = up(file, ASKING)
    assert set(done.left_out) == {"machine.etcd-2", "machine.postgres-2"}
    assert "host db2 is in maintenance" in done.left_out["machine.etcd-2"]


def test_its_machines_are_not_started(file: Path) -> None:
    with pytest.raises(Refused, match="host db2 is in maintenance"):
        start(file, "postgres-2")


def test_no_other_host_follows(file: Path) -> None:
    with pytest.raises(Refused, match="host db2 is in maintenance, so db1 has to stay"):
        begin(file, "db1", accept=lambda _: True, say=lambda _: None)


def test_what_needs_all_machines_is_refused(file: Path) -> None:
    with (
        pytest.raises(Refused, match="host db2 is in maintenance"),
        open_session(file, command=RESTORE),
    ):
        pass


@pytest.mark.parametrize(("readers_need", "waits"), [(0, [0, 30]), (4, [4, 26]), (99, [15, 15])])
def test_the_successor_and_the_host_share_the_drain(
    file: Path, monkeypatch: pytest.MonkeyPatch, readers_need: int, waits: list[int]
) -> None:
    """The clock runs only while sessions are waited for, and those of the host never leave."""
    waited: list[float] = []

    def await_leaving(_sessions: object, seconds: float, what: str) -> None:
        waited.append(min(seconds, readers_need) if "postgres-3" in what else seconds)

    def hand_over(scope: PatroniScope, *_member: object) -> Iterator[Step]:
        with drain.drained(scope, "postgres-3"):
            yield from ()

    monkeypatch.setattr(drain, "time", SimpleNamespace(monotonic=lambda: sum(waited)))
    monkeypatch.setattr(drain, "_waits", [])
    monkeypatch.setattr(drain, "await_leaving", await_leaving)
    monkeypatch.setattr(patroni_steps, "make_rest", hand_over)
    monkeypatch.setattr(maintenance, "_decisions", lambda *_: {})
    planned = Resting("db1", ("postgres-1",), ("postgres-1",), drain_seconds=30)
    with open_session(file) as session, ExitStack() as draining:
        groups = group(session.machines, session.materials.server_passwords)
        steps = maintenance._stop(session, groups, planned, draining, print)
        next(step for step in steps if step.title == "drain db1").run()
    assert waited == waits
    assert client_waits().drain is None


def test_a_switchover_to_a_host_names_its_member(
    file: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    view = ClusterView("rest", (ClusterMember("postgres-1", "leader", "running"),))
    monkeypatch.setattr(switchover, "view_of", lambda _: view)
    monkeypatch.setattr(switchover, "awaits_promotion", lambda *_: False)
    with pytest.raises(SpecError, match="db3 is a host") as refused:
        switchover.switchover(file, "db3", accept=lambda *_: True)
    assert "--to postgres-3" in str(refused.value.hint)


@pytest.mark.parametrize(("only_once", "expected"), [(True, []), (False, ["confirm", "reboot"])])
def test_a_host_that_has_booted_since_is_rebooted_again_only_after_more_work(
    file: Path, monkeypatch: pytest.MonkeyPatch, *, only_once: bool, expected: list[str]
) -> None:
    done: list[str] = []
    give_abilities(monkeypatch, reboot=lambda *_: done.append("reboot"))
    with open_session(file, command="maintenance") as session:
        session.state.note_maintenance({"db2": {"since": "today", "boot": "an earlier one"}})
        steps = maintenance._reboot(
            session, "db2", lambda: done.append("confirm"), only_once=only_once
        )
        next(steps).run()
    assert done == expected
