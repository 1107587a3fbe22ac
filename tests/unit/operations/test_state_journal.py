"""Unfinished work is in the state, so that everybody who shares it sees it."""

import json
from pathlib import Path

import pytest

from pgstead.engine.state.export import export_state, read_export
from pgstead.errors import Refused
from pgstead.operations.backups import restore, take
from pgstead.operations.lifecycle.up import up
from pgstead.operations.session import open_session
from pgstead.operations.state import transfer
from support.asking import ASKING
from support.records import released_record

STACK = """
name: shop
platform: {kind: memory}
cluster: {postgres: {members: 1}, etcd: {members: 1}}
"""

OF_0_2 = {
    "target": "shop",
    "machine": "postgres-1",
    "backup": "20261218-130000F",
    "backup_end": 1797598800,
    "size": 1,
    "timeline": "latest",
    "moment": None,
    "point": "release",
    "keep": "",
}


@pytest.fixture
def file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("PGSTEAD_PASSPHRASE", "long enough")
    file = tmp_path / "stack.yaml"
    file.write_text(STACK)
    up(file, ASKING)
    return file


@pytest.mark.parametrize(
    ("name", "command"),
    [("restore", "restore"), ("etcd-restore", "etcd restore"), ("upgrade", "upgrade")],
)
def test_a_colleague_is_refused_until_the_work_is_done(file: Path, name: str, command: str) -> None:
    other = file.parent / "colleague" / file.name
    other.parent.mkdir()
    with open_session(file) as session:
        other.write_text(f"{STACK}state: {{url: 'sqlite:///{session.state.path}'}}")
        session.journal.entry(name).write(released_record(name))
    with open_session(other) as session:
        with pytest.raises(Refused, match="was interrupted"):
            session.journal.must_be_finished("up")
        session.journal.must_be_finished(command)
        session.journal.entry(name).clear()
    up(file, ASKING)


def test_the_files_of_an_earlier_release_are_taken_over(file: Path) -> None:
    with open_session(file) as session:
        folder = session.client_folder
        folder.mkdir(exist_ok=True)
        (folder / "restore.json").write_text(json.dumps(OF_0_2))
        (folder / "restore-points.json").write_text('{"shop/release": 1797598900.5}')
        (folder / "upgrade.json").write_text("{cut sho")
        planned = restore.unfinished(session)
    with pytest.raises(Refused, match="not valid JSON"):
        up(file, ASKING)
    assert [left.read_text() for left in folder.glob("*.json")] == ["{cut sho"]
    with open_session(file) as session:
        assert planned is not None
        assert restore.unfinished(session) == planned
        assert take.points(session) == {"shop/release": 1797598900.5}
        assert set(session.journal.unfinished) == {"restore", "upgrade"}


def test_an_export_has_the_journal_and_the_state_beside_the_backups_has_not(file: Path) -> None:
    exported, stored = file.with_name("exported"), file.with_name("stored")
    with open_session(file) as session:
        session.journal.restoring.write(OF_0_2)
        export_state(session.state, stored)
    assert "postgres-1" in str(read_export(stored, "shop"))
    assert str(OF_0_2["backup"]) not in str(read_export(stored, "shop"))
    transfer.export(file, exported, None)
    for source, noted in ((stored, None), (exported, OF_0_2)):
        transfer.restore(file, source, None, force=True)
        with open_session(file) as session:
            assert session.journal.restoring.read() == noted
