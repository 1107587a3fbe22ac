"""A leader with a full disk is replaced only where that helps."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from pgstead.agent.daemon.keys import PRESENCE_KEYS
from pgstead.agent.failover.decision import has_room_elsewhere
from pgstead.agent.failover.room import Room, read_room, room_on
from support.agent_views import Keys, member, stored, view


def disk(megabytes: int, free: float, inodes: int = 1) -> os.statvfs_result:
    blocks = int(free * 256)
    return os.statvfs_result((4096, 4096, megabytes * 256, blocks, blocks, 9, inodes, inodes, 0, 9))


@pytest.mark.parametrize(
    ("given", "room"),
    [
        (disk(1000, 0.5), Room.NONE),
        (disk(1000, 500, inodes=0), Room.NONE),
        (disk(1000, 200), Room.LITTLE),
        (disk(1_000_000, 10_000), Room.LITTLE),
        (disk(1000, 300), Room.AMPLE),
    ],
)
def test_the_room_on_a_disk(given: os.statvfs_result, room: Room) -> None:
    assert room_on(given) == room


def test_a_full_tablespace_counts(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "statvfs", lambda path: disk(1000, 0 if path.endswith("/7") else 500))
    assert read_room(str(tmp_path)) == Room.AMPLE
    (tmp_path / "pg_tblspc/7").mkdir(parents=True)
    assert read_room(str(tmp_path)) == Room.NONE


def rooms(**members: Room) -> Keys:
    return {
        PRESENCE_KEYS + name: stored({"tasks": {"failover": {"room": room}}})
        for name, room in members.items()
    }


def test_a_full_leader_gives_way_to_a_standby_that_may_lead_and_has_ample_room() -> None:
    full = rooms(a=Room.NONE, b=Room.LITTLE)
    assert has_room_elsewhere(view(full, rooms(c=Room.AMPLE)))
    assert not has_room_elsewhere(view(full))
    assert not has_room_elsewhere(view(full, rooms(a=Room.LITTLE, c=Room.AMPLE)))
    never = member("c", tags={"nofailover": True})
    assert not has_room_elsewhere(view(full, rooms(c=Room.AMPLE), never))
