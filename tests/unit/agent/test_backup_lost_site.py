"""The archive of a site that was lost, wrote on by itself, and then followed the promoted one."""

from __future__ import annotations

from contextlib import nullcontext
from types import SimpleNamespace
from typing import Any

import pytest

from pgstead.agent.backups import goal, listing, wal
from pgstead.agent.backups.timelines import Archived, Hole, TakenBackup, Timeline, holes
from pgstead.agent.backups.wal import ENDS, WalEvent
from pgstead.clusters.backups.timelines import choose

SIZE = 2**24
PARTED = 3 * SIZE + 500
BACKUP = TakenBackup("1F", "full", 1, 2, 1, 1, 1, 2 * SIZE + 100, 2 * SIZE + 40)
COMMITS = {
    "000000010000000000000002": {2 * SIZE + 200: 10},
    "000000010000000000000003": {PARTED - 200: 20, PARTED - 100: 30, PARTED + 100: 40},
    "0000000C0000000000000005": {5 * SIZE + 100: 90},
}
"""By segment and position, in seconds. The promoted site's first segments are missing."""

SERVER: Any = SimpleNamespace(report=lambda _: None)


@pytest.fixture(autouse=True)
def archive(monkeypatch: pytest.MonkeyPatch) -> None:
    def events(name: str, _later: object = None) -> list[WalEvent] | None:
        found = COMMITS.get(name, {}).items()
        return [WalEvent(ENDS, at, 1, seconds * 10**6) for at, seconds in found] or None

    opened = nullcontext(SimpleNamespace(size=SIZE, events=events))
    for module in (wal, goal):
        monkeypatch.setattr(module, "open_wal_archive", lambda _: opened)


def test_the_gap_begins_where_the_sites_parted() -> None:
    lines = [
        Timeline(1, 0, archived=(Archived(2 * SIZE, 4 * SIZE),)),
        Timeline(12, 80, {1: PARTED}, archived=(Archived(5 * SIZE, 6 * SIZE),)),
    ]
    dated = listing._with_last_commits(SERVER, {"commits": {}}, lines, SIZE)
    assert holes([BACKUP], dated) == (Hole(30, None),)


@pytest.mark.parametrize(("moment", "reached"), [(25, True), (35, False)])
def test_moments_until_then_are_found(moment: float, *, reached: bool) -> None:
    left = {"1": PARTED}
    found = goal.find_moment(SERVER, moment=moment, since=BACKUP.first, timeline=12, left=left)
    assert (found.reached, found.position < PARTED) == (reached, True)


def test_the_own_line_is_followed_past_skipped_numbers_and_beside_a_stray_timeline() -> None:
    promoted = Timeline(12, 80, {1: PARTED})
    stray = Timeline(13, 90, {1: PARTED, 12: PARTED + 8}, stray=True)
    choice = choose([BACKUP], [promoted, stray], 100)
    assert (choice.timeline, choice.number) == ("latest", 12)
