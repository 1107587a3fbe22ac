"""What `status` and alerts say of backups."""

import time
from dataclasses import replace
from typing import Any
from unittest.mock import Mock

import pytest

from pgstead.clusters.backups import catalog
from pgstead.clusters.backups.catalog import Backups, Verified, _wrong
from pgstead.clusters.backups.timelines import TakenBackup
from pgstead.spec.backup import Backup

FAILED = """ERROR: [041]: unable to load info file
       HINT: has a stanza-create been performed?"""


def taken(days_ago: float) -> TakenBackup:
    at = time.time() - days_ago * 24 * 3600
    return TakenBackup("1F", "full", at, at, 1, 1, 1, 1)


def test_each_problem_has_a_word_that_stays() -> None:
    """By it, an alert is known to have been sent."""
    verified = Verified(1.0, ok=False, said="checksum verification failed in file 7")
    found = dict(_wrong(Backups("db", (taken(3),), 12, True, FAILED, verified), Backup()))
    assert found.keys() == {"failed", "archive", "hole", "check", "late"}
    assert "12 files of WAL wait for the repository" in found["archive"]
    assert found["check"].endswith("restored: checksum verification failed in file 7")
    assert found["failed"].endswith("failed: ERROR: [041]: unable to load info file")


def test_there_is_nothing_to_say_of_good_backups() -> None:
    assert list(_wrong(Backups("db", (taken(0),), 2), Backup())) == []


def test_a_listing_from_before_a_failover_shows_no_hole(monkeypatch: pytest.MonkeyPatch) -> None:
    old = "wal 1 0 100 0"
    new = f"{old}\n00000002.history 5\n1\t0/64\tno recovery target specified\nwal 2 100 300 0"
    backups = (replace(taken(2), position=50), replace(taken(1), timeline=2, position=200))
    session: Any = Mock()
    listing = Mock(return_value=new)
    monkeypatch.setattr(catalog, "call", listing)
    for noted in (old, new):
        session.platform.reach.return_value.read.return_value = noted
        assert catalog._noted_holes(session, "a", backups) == ()
    assert listing.call_count == 1, "the archive is listed only where the note is too old"
