"""What a standby does with its WAL, in a cluster that may follow another site."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import pytest

from pgstead.agent.backups import relay
from pgstead.agent.backups.listing import Listing
from pgstead.agent.backups.server import Server
from pgstead.agent.backups.timelines import Stanza, TakenBackup, Timeline

SEGMENT = "0000000C0000000000000009"
PARTED = 0x5000000

Duty = Callable[..., str]


def backup(days_ago: float = 1, timeline: int = 1, position: int = PARTED - 1) -> TakenBackup:
    at = time.time() - days_ago * 86400
    return TakenBackup("1F", "full", at, at, 1, 1, timeline, position)


@pytest.fixture
def duty(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Duty:
    """That of a server on timeline 12, which keeps its backups for a week."""
    (tmp_path / "pg_wal").mkdir()
    (tmp_path / "pg_wal/0000000C.history").write_text("1\t0/5000000\n")
    (tmp_path / "pg_wal/00000002.history").write_text("")
    (tmp_path / "conf").write_text("repo1-retention-full-type=time\nrepo1-retention-full=7\n")
    names = (
        "data",
        "sockets",
        "programs",
        "pgbackrest",
        "notes",
        "script",
        "role",
        "pgpass",
        "tls",
    )
    places: dict[str, Any] = dict.fromkeys(names, str(tmp_path))
    server = Server(**places, conf=str(tmp_path / "conf"), api=("patroni", "ca"))

    def found(
        *taken: TakenBackup,
        archived: Sequence[Timeline] = (),
        follows: bool = True,
        leads: bool = True,
    ) -> str:
        answers = {
            "patroni/config": (200, {"standby_cluster": {"host": "a"}} if follows else {}),
            "patroni/standby-leader": (200 if leads else 503, {}),
        }
        monkeypatch.setattr(relay, "web_request", lambda url, _: answers[url])
        monkeypatch.setattr(relay, "read_stanza", lambda _: Stanza("1", taken))
        monkeypatch.setattr(relay, "list_archive", lambda *_: Listing(tuple(archived)))
        return relay.relay_duty(server, segment=SEGMENT)

    return found


def test_only_the_standby_leader_archives(duty: Duty) -> None:
    assert duty(backup()) == "push"
    assert duty(backup(), leads=False) == "keep"
    assert duty(follows=False) == "keep"


@pytest.mark.parametrize(
    "taken",
    [(), (backup(days_ago=8),), (backup(position=PARTED + 1),), (backup(timeline=2),)],
    ids=["none", "too old", "after the sites parted", "on a timeline of its own"],
)
def test_wal_that_no_backup_leads_to_is_not_kept(duty: Duty, taken: Sequence[TakenBackup]) -> None:
    assert duty(*taken) == duty(*taken, leads=False) == "skip"


def test_two_timelines_of_one_number_are_never_mixed(duty: Duty) -> None:
    assert duty(backup(), archived=[Timeline(12, 0, {1: PARTED})]) == "push"
    assert duty(backup(), archived=[Timeline(2, 0, {1: PARTED + 8})]) == "push"
    assert duty(backup(), archived=[Timeline(12, 0, {1: PARTED + 8})]) == "skip"
