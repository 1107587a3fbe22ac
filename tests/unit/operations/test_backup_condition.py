"""What `status` and alerts say of backups."""

import time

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
