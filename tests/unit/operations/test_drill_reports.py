"""Reports of drills lie beside the state, and go with the stack."""

from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from pgstead.drills.result import Drilled
from pgstead.operations.availability import drill_reports
from pgstead.operations.lifecycle.destroy import destroy
from pgstead.operations.lifecycle.up import up
from pgstead.operations.session import open_session
from support.asking import ASKING

BEGIN = datetime(2026, 12, 24, 12, tzinfo=UTC)


def drilled(minute: int) -> Drilled:
    at = BEGIN + timedelta(minutes=minute)
    return Drilled("shop", "local", at, at, (), (), {"disk-full": "no disk of its own"}, {})


def test_the_newest_reports_are_kept(tmp_path: Path) -> None:
    for minute in range(drill_reports.KEPT + 3):
        drill_reports.keep(tmp_path, drilled(minute))
    found = drill_reports.kept(tmp_path)
    assert len(found) == drill_reports.KEPT
    assert found[0].started == BEGIN + timedelta(minutes=drill_reports.KEPT + 2)
    assert found[0].passed
    page = drill_reports.page(tmp_path, found[0].name)
    assert page
    assert "no disk of its own" in page
    assert len(list((tmp_path / drill_reports.FOLDER).iterdir())) == 2 * drill_reports.KEPT


def test_only_reports_can_be_read(tmp_path: Path) -> None:
    (tmp_path / "key.html").write_text("secret")
    assert drill_reports.page(tmp_path, "../key") is None


def test_a_damaged_report_hides_no_other(tmp_path: Path) -> None:
    drill_reports.keep(tmp_path, drilled(0))
    (tmp_path / drill_reports.FOLDER / "20270101T000000Z.json").write_text("{")
    assert len(drill_reports.kept(tmp_path)) == 1


def test_they_go_with_the_stack(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    file = tmp_path / "stack.yaml"
    file.write_text("name: shop\nplatform: {kind: memory}\ncluster: {postgres: {members: 1}}\n")
    up(file, ASKING)
    with open_session(file) as session:
        folder = session.client_folder
    drill_reports.keep(folder, drilled(0))
    destroy(file, ASKING, delete_data=True)
    assert not folder.exists()
