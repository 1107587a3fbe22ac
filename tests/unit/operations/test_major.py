"""A newer PostgreSQL that appears, and one that is asked for, on a stack that is up."""

from pathlib import Path

import pytest

from pgstead.cli.app import app
from pgstead.cli.failure import guarded
from pgstead.engine.plan import Action, Plan
from pgstead.errors import Refused
from pgstead.modules.patroni_server.machine import HOOK_SETTINGS
from pgstead.operations.lifecycle.destroy import destroy
from pgstead.operations.lifecycle.up import up
from pgstead.operations.planning import plan as planning
from pgstead.operations.session import open_session
from pgstead.platforms import memory
from pgstead.platforms.memory import MemoryPlatform
from support.asking import ASKING

STACK = """
name: major
platform: {{kind: memory}}
cluster: {{postgres: {{members: {}{}}}, etcd: {{members: 1}}, load_balancer: {{members: 1}}}}
"""


@pytest.fixture
def file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A stack made with PostgreSQL 17, since when there is 18."""
    monkeypatch.setenv("HOME", str(tmp_path))
    path = tmp_path / "stack.yaml"
    path.write_text(STACK.format(2, ""))
    up(path, ASKING)
    newer = {**memory.VERSIONS, "postgresql": "18.1", "postgresql-17": "17.0"}
    monkeypatch.setattr(memory, "VERSIONS", newer)
    return path


def plan(file: Path) -> Plan:
    with open_session(file) as session:
        return planning.make(session)


def versions(file: Path) -> list[str]:
    with open_session(file) as session:
        return [one.postgresql for one in session.machines if one.postgresql]


def test_a_newer_one_changes_nothing_and_new_members_follow(file: Path) -> None:
    assert not plan(file).pending
    file.write_text(STACK.format(3, ""))
    changes = {one.address: one for one in plan(file).pending if one.kind == "machine"}
    for old in ("machine.postgres-1", "machine.postgres-2"):  # their agents can now fail over
        others = changes[old].changed.keys() - {f"file:{HOOK_SETTINGS}"}  # it lists the members
        assert all("agent" in key or "package:" in key for key in others)
        assert not changes.pop(old).exclusive
    assert set(changes) == {"machine.postgres-3", "machine.load-balancer-1"}
    assert versions(file) == ["17", "17", "17"]


def test_another_one_is_refused_and_nothing_is_changed(
    file: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    file.write_text(STACK.format(3, ", version: 18"))
    refused = {one.address for one in plan(file).refused}
    assert refused == {f"machine.postgres-{number}" for number in (1, 2, 3)}
    with pytest.raises(Refused, match="which PostgreSQL 17 made") as caught:
        up(file, ASKING)
    assert "--recreate" not in str(caught.value.hint)
    assert guarded(lambda: app(["plan", str(file)], standalone_mode=False)) == 1
    said = " ".join(capsys.readouterr().out.split())
    assert "! machine.postgres-1 refused PostgreSQL 18 cannot open its data" in said
    assert "go back to version 17" in said
    file.write_text(STACK.format(2, ", version: 17"))
    assert {one.action for one in plan(file).changes} == {Action.NONE}


def test_data_that_is_kept_keeps_its_version(
    file: Path, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setattr(MemoryPlatform, "dispose", lambda *_, **__: (tmp_path,))
    destroy(file, ASKING, delete_data=False)
    assert versions(file) == ["17", "17"]


def test_a_stack_without_its_data_takes_the_newest(file: Path) -> None:
    destroy(file, ASKING, delete_data=True)
    assert versions(file) == ["18", "18"]


@pytest.mark.parametrize(("version", "runs"), [(", version: 18", "18"), ("", "17")])
def test_deleted_data_leaves_a_choice_and_its_backups_the_default(
    file: Path, version: str, runs: str
) -> None:
    backup = "backup: {repository: {folder: /mnt/backups}}\n"
    file.write_text(STACK.format(2, "") + backup)
    destroy(file, ASKING, delete_data=True)
    file.write_text(STACK.format(2, version) + backup)
    assert not plan(file).refused
    assert versions(file) == [runs, runs]


@pytest.mark.parametrize(("version", "count"), [(18, 0), (19, 1)])
def test_an_untested_version_gets_one_warning(tmp_path: Path, version: int, count: int) -> None:
    file = tmp_path / "stack.yaml"
    file.write_text(STACK.format(2, f", version: {version}"))
    with open_session(file) as session:
        assert "".join(session.warnings).count("not tested with PostgreSQL") == count
