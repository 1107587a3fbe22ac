"""What `status` and alerts say of backups."""

import time
from collections.abc import Iterator
from dataclasses import asdict, replace
from typing import Any

import pytest

from pgstead.agent.backups.damaged_pages import DamagedFile
from pgstead.agent.health.backups import backup_problems
from pgstead.clusters.backups.catalog import (
    Backups,
    NotChecked,
    Verified,
    _in_words,
    restorable,
)
from pgstead.clusters.backups.timelines import Hole, TakenBackup
from pgstead.spec.backup import Backup, backup_limits

FAILED = """ERROR: [041]: unable to load info file
       HINT: has a stanza-create been performed?"""


def _wrong(backups: Backups, settings: Backup) -> Iterator[tuple[str, str]]:
    return backup_problems(asdict(backups), backup_limits(settings))


def taken(days_ago: float) -> TakenBackup:
    at = time.time() - days_ago * 24 * 3600
    return TakenBackup("1F", "full", at, at, 1, 1, 1, 1)


def test_each_problem_has_a_word_that_stays() -> None:
    """By it, an alert is known to have been sent."""
    verified = Verified(time.time(), ok=False, said="checksum verification failed in file 7")
    found = dict(
        _wrong(Backups("db", (taken(3),), 12, True, FAILED, verified, behind=True), Backup())
    )
    assert found.keys() == {"failed", "archive", "hole", "check", "late"}
    assert "12 files of WAL wait for the repository" in found["archive"]
    assert found["check"].endswith("restored: checksum verification failed in file 7")
    assert found["failed"].endswith("failed: ERROR: [041]: unable to load info file")


def test_waiting_wal_comes_with_the_reason_that_pgbackrest_gives_on_its_second_line() -> None:
    refusal = "ERROR: [104]: archive-push command encountered error(s):\n   repo1: No space left\n"
    found = dict(_wrong(Backups("db", (taken(0),), 12, behind=True, refusal=refusal), Backup()))
    assert "error(s): repo1: No space left); beyond" in found["archive"]


def test_a_check_that_could_not_be_made_is_a_problem_once_a_check_is_overdue() -> None:
    found = Backups("db", (taken(0),), 0, not_checked=NotChecked(time.time(), "no room"))
    assert not dict(_wrong(found, Backup()))
    assert "any moment" in _in_words(found)
    assert "not checked on" in _in_words(found)
    overdue = dict(_wrong(replace(found, taken=(taken(10), taken(0))), Backup()))
    assert overdue.keys() == {"unchecked"}
    assert overdue["unchecked"].endswith(": no room")


def test_a_failed_expiry_is_a_problem_of_its_own() -> None:
    found = Backups("db", (taken(0),), 0, expiry_failed="Permission denied")
    assert dict(_wrong(found, Backup())).keys() == {"expiry"}


def test_there_is_nothing_to_say_of_good_backups() -> None:
    assert list(_wrong(Backups("db", (taken(0),), 2), Backup())) == []


@pytest.mark.parametrize(
    "trouble",
    [
        {"verified": Verified(1.0, ok=False, said="a file is missing")},
        {"holes": (Hole(1.0, None),)},
        {"hole": True},
        {"behind": True},
        {"listed": False},
        {"leader_error": "db-1: Permission denied"},
    ],
    ids=lambda one: next(iter(one)),
)
def test_any_moment_is_promised_only_without_trouble(trouble: dict[str, Any]) -> None:
    good = Backups("db", (taken(0),), 0)
    assert "any moment" in restorable(good)
    assert "any moment" not in _in_words(replace(good, **trouble))


def test_a_damaged_page_is_a_problem_that_names_its_table() -> None:
    files = (
        DamagedFile("base/5/1", "shop", "public.orders"),
        DamagedFile("base/5/1.1", "shop", "public.orders"),
        DamagedFile("base/5/2", "shop", "public.items", "index items_pkey"),
        DamagedFile("base/5/3", "shop"),
    )
    found = Backups("db", (replace(taken(0), damaged=True),), 0, damaged=files)
    assert (
        "page in table public.orders of database shop, index items_pkey of table public.items of"
        " database shop, file base/5/3 of database shop. Rebuild"
    ) in dict(_wrong(found, Backup()))["damaged"]


def test_what_stands_still_is_a_problem_long_before_a_backup_is_late() -> None:
    found = Backups("db", (taken(0),), 0, schedule_idle_seconds=200, backup_idle_seconds=1000)
    assert dict(_wrong(found, Backup())).keys() == {"schedule", "stalled"}
    old = Backups("db", (taken(10), taken(0)), 0)
    assert dict(_wrong(old, Backup())).keys() == {"unchecked"}
    assert not dict(_wrong(old, Backup(verify=False)))
