"""The services that became tasks of the agent: in plans, in logs, and for those who ask."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from unittest import mock

import pytest

from pgstead.alerts.service import watched
from pgstead.clusters.backups.full_wal import has_backups
from pgstead.engine import plan_words
from pgstead.engine.compare import make_plan
from pgstead.engine.resource import Present, Recorded, Resource
from pgstead.errors import SpecError
from pgstead.machine import Machine
from pgstead.operations.monitoring.logs import sources_of
from pgstead.operations.session import Session, open_session
from pgstead.platforms.software import actions, attributes

STACK = """
name: shop
platform: {kind: memory}
cluster: {postgres: {version: 17}}
backup: {repository: {folder: /srv/backups}}
"""
ADDRESS = "machine.postgres-1"


@pytest.fixture(scope="module")
def session(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Session]:
    file = tmp_path_factory.mktemp("shop") / "stack.yaml"
    file.write_text(STACK)
    with open_session(file) as one:
        yield one


def before_the_agent(machine: Machine) -> Recorded:
    values = {key: one.value for key, one in attributes(machine, str).items() if "agent" not in key}
    for name in ("backup", "postgres-orphans"):
        values |= {f"service:{name}": "digest", f"running:{name}": "running"}
    return Recorded(address=ADDRESS, kind="machine", status="ready", values=values)


def test_the_agent_replaces_them_without_disturbing_patroni(session: Session) -> None:
    machine = session.machine("postgres-1")
    old = before_the_agent(machine)
    wanted = Resource(ADDRESS, "machine", attributes(machine, str))
    seen = Present({**old.values, "running:agent": "stopped"})
    (change,) = make_plan([wanted], {ADDRESS: old}, {ADDRESS: seen}).changes
    assert not change.exclusive
    todo = actions(machine.software, change.changed, frozenset({"agent"}))
    assert (todo.start, todo.retire) == (("agent",), ("backup", "postgres-orphans"))
    assert not todo.restart + todo.reload
    lines = map(plan_words.in_words, plan_words.differences(change))
    assert [one for one in lines if not one.startswith(("file", "folder"))] == [
        "service agent: new, start it",
        "service backup: stop and remove it",
        "service postgres-orphans: stop and remove it",
    ]


def test_their_names_give_the_log_that_the_machine_has(session: Session) -> None:
    def logs(service: str | None, machine: str = "postgres-1") -> list[str]:
        return [one.service for one in sources_of(session, machine, service)]

    assert logs("backup") == logs("lost-slots") == logs("lost-clients") == ["agent"]
    with pytest.raises(SpecError, match="etcd-1 has no service lost-slots"):
        logs("lost-slots", "etcd-1")
    old = {ADDRESS: before_the_agent(session.machine("postgres-1"))}
    with mock.patch.object(type(session.state), "recorded", return_value=old):
        assert logs("backup") == ["backup"]
        assert logs(None) == ["patroni", "backup", "postgres-orphans"]


def test_the_sender_of_alerts_knows_which_machines_have_backups(session: Session) -> None:
    known = watched(session.stack, Path("stack.yaml"), session.machines).machines
    for machines in (session.machines, known):
        assert {one.name.rpartition("-")[0] for one in filter(has_backups, machines)} == {
            "postgres"
        }
