"""The WAL that a rewind discards is kept for a bounded time and size, and an event says where."""

from __future__ import annotations

import os
import shutil
import time
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from pgstead.agent.common.wal import segment_at
from pgstead.agent.daemon.tasks import Agent
from pgstead.agent.failover.readiness import announce_discarded_wal
from pgstead.agent.patroni import discarded_wal
from pgstead.agent.patroni.discarded_wal import discarded_wal_folder, keep_discarded_wal, kept_wal
from pgstead.agent.rebuild.conditions import LeaderWal

SIZE = 4096
DAY = 86400

LEADER = LeaderWal(current=2, end=9 * SIZE, left={1: 2 * SIZE + 16}, segment=SIZE)
"""It has left timeline 1 within segment 2."""


@pytest.fixture
def data(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> str:
    """Segments 1 to 4 of timeline 1, and segment 5, which is an old one that was renamed."""
    wal = tmp_path / "data" / "pg_wal"
    wal.mkdir(parents=True)
    for number, written_as in {1: 1, 2: 2, 3: 3, 4: 4, 5: 0}.items():
        header = bytes(8) + (written_as * SIZE).to_bytes(8, "little")
        (wal / segment_at(1, number * SIZE, SIZE)).write_bytes(header.ljust(SIZE, b"%d" % number))
    monkeypatch.setattr(discarded_wal, "is_ahead", lambda *_: True)
    set_free_space(monkeypatch, 1000 * SIZE)
    return str(wal.parent)


def set_free_space(monkeypatch: pytest.MonkeyPatch, free: int) -> None:
    monkeypatch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(free=free))


def earlier(data: str, name: str, *, days: float, segments: int = 1) -> None:
    folder = discarded_wal_folder(data) / name
    folder.mkdir(parents=True)
    (folder / "wal").write_bytes(bytes(segments * SIZE - 100))
    (folder / "about.json").write_text(f'{{"text": "kept in {name}"}}')
    os.utime(folder, (time.time() - days * DAY,) * 2)


def folders(data: str) -> list[str]:
    """The names of the `earlier` ones that are left."""
    return sorted(folder.name for folder in discarded_wal_folder(data).glob("1*"))


def segments(data: str) -> list[int]:
    return sorted(int(file.name[16:], 16) for file in discarded_wal_folder(data).glob("*/0*"))


@pytest.mark.parametrize("is_ahead", [True, None], ids=["a commit was found", "unreadable"])
def test_the_wal_from_where_the_leader_has_left_is_kept(
    data: str, monkeypatch: pytest.MonkeyPatch, *, is_ahead: bool | None
) -> None:
    monkeypatch.setattr(discarded_wal, "is_ahead", lambda *_: is_ahead)
    said = keep_discarded_wal("", data, LEADER, "a rewind")
    (folder,) = discarded_wal_folder(data).iterdir()
    assert said.startswith("a rewind discards its WAL from 0/2010 on")
    assert said.endswith(f"kept for 7 days in {folder}")
    assert (segments(data), kept_wal(data)) == ([2, 3, 4], {folder.name: said})
    for file in folder.glob("0*"):
        assert file.read_bytes() == Path(data, "pg_wal", file.name).read_bytes()
    assert not any(path.stat().st_mode & 0o077 for path in (folder, *folder.iterdir()))


def test_the_remains_of_an_earlier_failover_do_not_give_the_position(data: str) -> None:
    wal = Path(data, "pg_wal")
    (wal / "00000002.history").write_text("1\t0/2010\tno recovery target specified\n")
    shutil.copy(wal / segment_at(1, 4 * SIZE, SIZE), wal / segment_at(2, 4 * SIZE, SIZE))
    leader = LeaderWal(3, 9 * SIZE, {**LEADER.left, 2: 4 * SIZE + 32}, SIZE)
    assert "from 0/4020 on" in keep_discarded_wal("", data, leader, "a rewind")


def test_nothing_is_kept_if_the_leader_has_every_commit(
    data: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(discarded_wal, "is_ahead", lambda *_: False)
    assert keep_discarded_wal("", data, LEADER, "a rewind") == ""
    assert not discarded_wal_folder(data).exists()


@pytest.mark.parametrize(
    ("limit", "free", "leader", "kept", "fit"),
    [
        (2, 1000, LEADER, [2, 3], "2 of 3"),
        (1000, 4, LEADER, [2], "1 of 3"),
        (1000, 0, LEADER, [], "0 of 3"),
        (2, 1000, None, [3, 4], "2 of 4"),
    ],
    ids=["the limit", "a quarter of the free space", "a full disk", "the newest without a leader"],
)
def test_the_size_is_bounded(
    data: str,
    monkeypatch: pytest.MonkeyPatch,
    *,
    limit: int,
    free: int,
    leader: LeaderWal | None,
    kept: list[int],
    fit: str,
) -> None:
    monkeypatch.setattr(discarded_wal, "KEPT_BYTES", limit * SIZE)
    set_free_space(monkeypatch, free * SIZE)
    assert keep_discarded_wal("", data, leader, "a new copy").endswith(f"({fit} segments fit)")
    assert segments(data) == kept


def test_the_oldest_folders_make_room(data: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(discarded_wal, "KEPT_BYTES", 6 * SIZE)
    for name, days in (("1-a", 3), ("1-b", 2), ("1-c", 1)):
        earlier(data, name, days=days, segments=2)
    keep_discarded_wal("", data, LEADER, "a rewind")
    assert (folders(data), segments(data)) == (["1-c"], [2, 3, 4])


def test_a_folder_goes_after_seven_days(data: str) -> None:
    earlier(data, "1-expired", days=7.1)
    earlier(data, "1-recent", days=6.9)
    assert list(kept_wal(data)) == folders(data) == ["1-recent"]


def test_each_folder_is_announced_once_also_across_restarts(data: str, tmp_path: Path) -> None:
    member: Any = SimpleNamespace(name="b", data=data)
    agent = Agent(member, str(tmp_path))
    earlier(data, "1-first", days=1)
    announce_discarded_wal(agent, announce_discarded_wal(agent, []))
    earlier(data, "1-second", days=0)
    announce_discarded_wal(agent, agent.note("discarded-wal"))
    assert [event["text"] for event in agent.events] == [
        "b: kept in 1-first",
        "b: kept in 1-second",
    ]
