"""How much room a member has for its data."""

from __future__ import annotations

import os
from contextlib import suppress
from enum import IntEnum

_FULL_BYTES = 1 << 20
"""PostgreSQL extends a table by up to half as much at once."""

_AMPLE_BYTES, _AMPLE_SHARE = 256 << 20, 0.02
"""With less than either, a new leader's disk would be full soon after the failover."""


class Room(IntEnum):
    NONE, LITTLE, AMPLE = range(3)


def room_on(disk: os.statvfs_result) -> Room:
    free = disk.f_bavail * disk.f_frsize
    if free < _FULL_BYTES or (disk.f_files and not disk.f_favail):
        return Room.NONE
    is_ample = free >= _AMPLE_BYTES and disk.f_bavail >= _AMPLE_SHARE * disk.f_blocks
    return Room.AMPLE if is_ample else Room.LITTLE


def read_room(data: str) -> Room:
    """The least of the data directory, its WAL and its tablespaces; ample without data."""
    rooms = [Room.AMPLE]
    with suppress(OSError):
        tablespaces = [f"pg_tblspc/{name}" for name in os.listdir(f"{data}/pg_tblspc")]
        for folder in ("base", "pg_wal", *tablespaces):
            rooms += [room_on(os.statvfs(f"{data}/{folder}"))]
    return min(rooms)
