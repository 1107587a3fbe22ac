"""The file in which an agent keeps the timeline."""

from __future__ import annotations

import json
import time
from pathlib import Path

import pytest

from pgstead.agent.timeline import archive
from pgstead.agent.timeline.archive import KEPT_DAYS, Archive
from pgstead.agent.timeline.records import Place, Record, record_of
from pgstead.agent.timeline.task import backup_events

DAY = 24 * 3600


def event(text: str, age: float = 0.0) -> Record:
    return record_of({"at": time.time() - age, "text": text, "key": text}, Place("postgres-1"))


def texts(file: Path) -> list[str]:
    return [record["text"] for record in Archive(file).records.values()]


def test_an_event_is_written_once_and_only_its_owner_can_read_it(tmp_path: Path) -> None:
    file = tmp_path / "timeline"
    Archive(file).add([event("a"), event("a")])
    Archive(file).add([event("a"), event("b")])
    assert len(file.read_text().splitlines()) == 2
    assert file.stat().st_mode & 0o077 == 0


def test_a_line_that_a_loss_of_power_cut_off_costs_no_other(tmp_path: Path) -> None:
    file = tmp_path / "timeline"
    file.write_text(json.dumps(event("a")) + '\n{"format": 1, "ke')
    Archive(file).add([event("b")])
    assert texts(file) == ["a", "b"]


def test_what_a_disk_refused_is_written_later(tmp_path: Path) -> None:
    file = tmp_path / "missing/timeline"
    kept = Archive(file)
    kept.add([event("a")])
    file.parent.mkdir()
    kept.add([])
    assert texts(file) == ["a"]


def test_the_oldest_are_dropped_and_do_not_come_back(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(archive, "KEPT_RECORDS", 3)
    file = tmp_path / "timeline"
    events = [event(str(age), age) for age in range(10, 0, -1)]
    kept = Archive(file)
    kept.add(events)
    kept.add(events[:1])
    assert list(kept.records) == texts(file) == ["3", "2", "1"]


def test_records_beyond_the_retention_are_dropped(tmp_path: Path) -> None:
    file = tmp_path / "timeline"
    ages = {"old": KEPT_DAYS + 5, "kept": KEPT_DAYS - 1}
    file.write_text("".join(json.dumps(event(text, ages[text] * DAY)) + "\n" for text in ages))
    Archive(file).add([])
    assert texts(file) == ["kept"]


def test_backups_are_taken_from_the_notes_of_the_backup_program(tmp_path: Path) -> None:
    assert not list(backup_events(str(tmp_path), ""))
    (tmp_path / "backed-up").touch()
    (tmp_path / "failed.json").write_text(json.dumps({"at": time.time() + 1, "said": "no space"}))
    (tmp_path / "check.json").write_text(json.dumps({"at": 5, "ok": True}))
    assert [(each["outcome"], each["text"]) for each in backup_events(str(tmp_path), "second")] == [
        ("done", "a backup was taken in the second repository"),
        ("failed", "a backup failed in the second repository: no space"),
    ]
