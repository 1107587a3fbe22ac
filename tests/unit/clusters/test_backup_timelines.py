"""Which backup and which timeline bring back a moment."""

from __future__ import annotations

import json
from dataclasses import asdict, dataclass, field, replace
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from pgstead.agent.backups.timelines import joined_rows, read_details, read_history, read_info
from pgstead.agent.common.wal import segment_at, segment_begin
from pgstead.clusters.backups.timelines import (
    Archived,
    Hole,
    TakenBackup,
    Timeline,
    choose,
    holes,
    timelines_of,
)
from pgstead.errors import Refused, SpecError

FAILED_OVER = "1\t0/5000000\tno recovery target specified\n\n"


def test_histories_tell_what_a_recovery_left_behind() -> None:
    assert read_history(2, 100, FAILED_OVER) == Timeline(2, 100, {1: 0x5000000})
    restored = read_history(3, 200, f"{FAILED_OVER}2\t0/7000000\tbefore 2026-12-18 12:00:00+00\n")
    assert restored == Timeline(3, 200, {1: 0x5000000, 2: 0x7000000}, True)
    early = read_history(3, 200, f"{FAILED_OVER}2\t0/4000000\tat restore point\n")
    assert early.left == {1: 0x4000000, 2: 0x4000000}
    sent = replace(restored, archived=(Archived(1, 2, 3.5),))
    assert timelines_of(json.loads(json.dumps([asdict(sent)]))) == (sent,)


@given(st.lists(st.tuples(st.integers(0, 40), st.integers(1, 5))))
def test_rows_hold_the_same_segments_and_never_touch(pieces: list[tuple[int, int]]) -> None:
    rows = joined_rows((begin, begin + length) for begin, length in pieces)
    there = {at for begin, length in pieces for at in range(begin, begin + length)}
    assert [at for row in rows for at in range(row.begin, row.end)] == sorted(there)
    assert not [row for row in rows if row.end in there]


def info(*backups: dict[str, Any], status: int = 0, message: str = "ok", **more: Any) -> str:
    said = {"code": status, "message": message}
    stanza = {
        "name": "7",
        "db": [{"id": 1, "system-id": 7, "version": "15"}],
        "archive": [{"database": {"id": 1}, "id": "15-1"}],
        "backup": backups,
        "repo": [{"status": said}],
        "status": said,
    }
    return json.dumps([stanza | more])


def entry(label: str, at: int = 0x2000028, size: int = 2**24, **more: Any) -> dict[str, Any]:
    lsn, segment = f"{at >> 32:X}/{at & 0xFFFFFFFF:X}", segment_at(3, at, size)
    return {
        "label": label,
        "type": "full",
        "database": {"id": 1},
        "timestamp": {"start": 1, "stop": 2},
        "info": {"size": 9, "repository": {"delta": 4}},
        "archive": {"start": segment, "stop": segment},
        "lsn": {"start": lsn, "stop": lsn},
    } | more


def test_a_backup_with_a_damaged_page_is_listed() -> None:
    (found,) = read_info(info(entry("A", error=False), entry("B", error=True)))
    assert [(one.label, one.damaged) for one in found.taken] == [("A", False), ("B", True)]
    assert read_details(info(entry("B") | {"error-list": ["base/5/9"]})).damaged == ("base/5/9",)


@given(st.integers(20, 30), st.integers(0, 500), st.integers(1, 3))
def test_the_size_of_segments_follows_from_the_backups(power: int, high: int, low: int) -> None:
    size = 2**power
    at = (high << 32) + low * size + 40
    assert segment_begin(segment_at(1, at, size), size) == at - 40
    assert read_info(info(entry("A", at, size)))[0].segment_size == size


def test_of_several_major_versions_in_a_stanza_the_last_counts() -> None:
    db = [{"id": 1, "system-id": 6, "version": "15"}, {"id": 2, "system-id": 7, "version": "17"}]
    text = info(entry("A"), entry("B", database={"id": 2}), db=db)
    (found,) = read_info(text)
    assert ([one.label for one in found.taken], found.archive, found.foreign) == (["B"], "17-2", "")
    assert read_info(info(db=db[:1]))[0].foreign == "6"


@dataclass
class Cluster:
    """A cluster whose rows are the seconds when they were written; each event takes a second."""

    now: float = 1.0
    position: int = 1
    timeline: int = 1
    rows: tuple[int, ...] = ()
    """Those that a client sees now."""
    wal: dict[int, list[tuple[int, float, int]]] = field(default_factory=lambda: {1: []})
    """By timeline: position, time and row of each commit, those of its ancestors included."""
    taken: list[TakenBackup] = field(default_factory=list)
    timelines: list[Timeline] = field(default_factory=list)
    seen: list[tuple[float, tuple[int, ...]]] = field(default_factory=list)
    lost: set[tuple[int, float, int]] = field(default_factory=set)
    """Commits of which the archive has no WAL."""

    def write(self) -> None:
        self.position += 1
        row = int(self.now)
        self.rows = (*self.rows, row)
        self.wal[self.timeline].append((self.position, self.now, row))

    def lose(self) -> None:
        self.write()
        self.lost.add(self.wal[self.timeline][-1])

    def archived(self) -> list[Timeline]:
        """The timelines, with their WAL: a commit's begins where the last one's ends."""
        found = []
        for one in (Timeline(1, 0.0), *self.timelines):
            at = max(one.left.values(), default=0)
            rows: list[Archived] = []
            for commit in self.wal[one.number]:
                end, written, _ = commit
                if end <= at:
                    continue
                if commit not in self.lost:
                    begin = rows.pop().begin if rows and rows[-1].end == at else at
                    rows.append(Archived(begin, end, written))
                at = end
            found.append(replace(one, archived=tuple(rows)))
        return found

    def is_whole(self, moment: float) -> bool:
        """Whether some backup leads to the first commit after that moment, or to the end of all."""
        after = [one.since for one in self.timelines if one.abandons and one.since > moment]
        number = next((one.number - 1 for one in self.timelines if one.since in after), 0)
        number = number or self.timeline
        left = next((one.left for one in self.timelines if one.number == number), {})
        for backup in self.taken:
            leads = backup.position <= left.get(backup.timeline, -1) or backup.timeline == number
            if backup.end > moment or not leads:
                continue
            path = [one for one in self.wal[number] if one[0] > backup.position]
            while path and path[-1] in self.lost:
                path.pop()  # what nothing follows may yet be archived
            later = [one for one in path if one[1] > moment][:1]
            if not self.lost.intersection([*(one for one in path if one[1] <= moment), *later]):
                return True
        return False

    def back_up(self) -> None:
        at = (self.now, self.now, 1, 1)
        self.taken.append(TakenBackup(str(self.now), "full", *at, self.timeline, self.position))

    def promote(self, *, end: int, abandons: bool) -> None:
        before = self.timeline
        left = next((one.left for one in self.timelines if one.number == before), {})
        number = len(self.wal) + 1
        left = {one: min(at, end) for one, at in left.items()} | {before: end}
        self.timelines.append(Timeline(number, self.now, left, abandons))
        self.wal[number] = [one for one in self.wal[before] if one[0] <= end]
        self.timeline = number

    def restore(self, moment: float) -> tuple[int, ...]:
        """What PostgreSQL recovers, by the backup and timeline that were chosen."""
        choice = choose(self.taken, self.timelines, moment)
        number = {"latest": max(self.wal), "current": choice.backup.timeline}
        line = number.get(choice.timeline) or int(choice.timeline)
        commits = [one for one in self.wal[line] if one[1] <= moment]
        self.timeline = line
        end = max([choice.backup.position, *(position for position, _, _ in commits)])
        self.promote(end=end, abandons=True)
        self.position = end
        self.rows = tuple(row for _, _, row in commits)
        return self.rows


EVENTS = st.lists(
    st.sampled_from(["write", "write", "back up", "fail over", "restore"]), max_size=30
)


@settings(max_examples=200)
@given(EVENTS, st.randoms(use_true_random=False))
def test_the_rows_of_any_moment_come_back(events: list[str], random: object) -> None:
    """Whatever failovers and recoveries were before: those that clients saw then."""
    cluster = Cluster()
    cluster.back_up()
    choice = getattr(random, "choice")  # noqa: B009 - hypothesis gives a random.Random
    for event in events:
        cluster.now += 1
        if event == "write":
            cluster.write()
        elif event == "back up":
            cluster.back_up()
        elif event == "fail over":
            cluster.promote(end=cluster.position, abandons=False)
        elif cluster.seen:
            moment, rows = choice(cluster.seen)
            assert cluster.restore(moment + 0.5) == rows
        cluster.seen.append((cluster.now, cluster.rows))


LOSSES = st.lists(
    st.sampled_from(["write", "write", "lose", "back up", "fail over", "restore"]), max_size=30
)


@settings(max_examples=500)
@given(LOSSES, st.randoms(use_true_random=False))
def test_what_cannot_be_restored_is_told_and_nothing_else(
    events: list[str], random: object
) -> None:
    cluster = Cluster()
    cluster.back_up()
    choice = getattr(random, "choice")  # noqa: B009 - hypothesis gives a random.Random
    for event in events:
        cluster.now += 1
        whole = [seen for seen in cluster.seen if cluster.is_whole(seen[0] + 0.5)]
        if event == "write":
            cluster.write()
        elif event == "lose":
            cluster.lose()
        elif event == "back up":
            cluster.back_up()
        elif event == "fail over":
            cluster.promote(end=cluster.position, abandons=False)
        elif whole:
            moment, rows = choice(whole)
            assert cluster.restore(moment + 0.5) == rows
        cluster.seen.append((cluster.now, cluster.rows))
    missing = holes(cluster.taken, cluster.archived())
    for moment, _ in cluster.seen:
        told = any(one.begin <= moment + 0.5 < (one.end or 1e9) for one in missing)
        assert told != cluster.is_whole(moment + 0.5), (moment, missing)


def test_wal_is_read_across_the_file_in_which_a_timeline_ended() -> None:
    backup = TakenBackup("one", "full", 90.0, 100.0, 1, 1, 1, 25, 21)
    ended = Timeline(1, 0.0, archived=(Archived(20, 40, 110.0),))
    follows = Timeline(2, 120.0, {1: 47}, archived=(Archived(40, 80),))
    assert holes([backup], [ended, follows]) == ()
    later = replace(follows, archived=(Archived(50, 80),))
    assert holes([backup], [ended, later]) == (Hole(110.0, None),)
    with pytest.raises(Refused, match=r"nothing after .* can be restored: there is a gap"):
        choose([backup], [ended, later], 115.0)
    assert choose([backup], [ended, later], 105.0).backup is backup
    second = replace(backup, label="two", end=130.0, timeline=2, position=65, first=61)
    assert holes([backup, second], [ended, later]) == (Hole(110.0, 130.0),)


def test_a_backup_whose_own_wal_is_missing_brings_nothing_back() -> None:
    backup = TakenBackup("one", "full", 90.0, 100.0, 1, 1, 1, 35, 21)
    wal = Timeline(1, 0.0, archived=(Archived(20, 30, 95.0), Archived(40, 80)))
    assert holes([backup], [wal]) == (Hole(100.0, None),)


def test_a_repository_that_cannot_be_read_is_not_an_empty_one() -> None:
    (empty,) = read_info(info(status=1, message="missing stanza path", db=[]))
    assert (empty.taken, empty.unreadable) == ((), "")
    (closed,) = read_info(info(status=99, message="[13] Permission denied", db=[]))
    assert "Permission denied" in closed.unreadable


def test_a_moment_before_the_first_backup_is_refused() -> None:
    first = TakenBackup("one", "full", 90.0, 100.0, 1, 1, 1, 1)
    with pytest.raises(Refused, match="no backup from before"):
        choose([first], [], 99.0)


def test_the_time_of_a_restore_grows_with_the_backups_and_the_wal_that_it_needs() -> None:
    gib = 2**30
    taken = (
        TakenBackup("F", "full", 0, 100, gib, gib, 1, gib),
        TakenBackup("I", "incr", 500, 510, gib, 1, 1, 2 * gib),
    )
    lines = (Timeline(1, 0.0, archived=(Archived(0, 4 * gib),)),)
    early, late = choose(taken, lines, 200), choose(taken, lines, 600)
    assert (early.number, early.wal, early.seconds) == (1, gib, 100 + 32 + 15)
    assert (late.number, late.wal, late.seconds) == (1, 2 * gib, 110 + 64 + 15)


def test_older_backups_count_as_far_as_their_wal_is_unbroken() -> None:
    a, b, c, d = taken = [
        TakenBackup(
            f"2026121{n}-100000F", "full", n * 10, n * 10 + 1, 1, 1, 1, n * 100 + 5, n * 100
        )
        for n in range(1, 5)
    ]
    lines = [Timeline(1, 0, archived=(Archived(100, 150, 15), Archived(200, 500)))]
    assert (choose(taken, lines, 45).backup, choose(taken, lines, 45).older) == (d, (c, b))
    assert choose(taken, lines, 41, limit=402).backup == c
    named = choose(taken, lines, 45, b.label)
    assert (named.backup, named.older) == (b, ())
    with pytest.raises(Refused, match="there is a gap in the WAL archive after it"):
        choose(taken, lines, 45, a.label)
    with pytest.raises(Refused, match="it ended later"):
        choose(taken, lines, 35, d.label)
    with pytest.raises(SpecError, match=f"did you mean {c.label}") as raised:
        choose(taken, lines, 45, "20261213-100000")
    assert a.label in str(raised.value.hint)
    left = [*lines, Timeline(2, 50, {1: 350}, True, (Archived(300, 600),))]
    with pytest.raises(Refused, match="it is from timeline 1"):
        choose(taken, left, 60, d.label)
