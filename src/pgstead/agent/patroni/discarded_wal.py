"""Keeps the WAL that a rewind or a new copy discards, if it may hold commits that the leader lacks.

Each time gets a folder in `DATA.discarded-wal`, named by the time in UTC, with the segments and a
file `about.json`. `pg_waldump` reads them. The oldest folders go first when there is no room.
"""

from __future__ import annotations

import json
import os
import shutil
import time
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from pgstead.agent.common.files import read_text, write_durably
from pgstead.agent.common.wal import (
    WAL_FILE_NAME,
    format_lsn,
    segment_begin,
    timeline_ends,
    timeline_of,
)
from pgstead.agent.rebuild.conditions import LeaderWal
from pgstead.agent.rebuild.data_folder import is_ahead

KEPT_DAYS = 7
KEPT_BYTES = 2**30
"""For all folders together, and never more than a quarter of the disk's free space."""

_ABOUT = "about.json"


def discarded_wal_folder(data: str) -> Path:
    return Path(f"{data}.discarded-wal")


def keep_discarded_wal(programs: str, data: str, leader: LeaderWal | None, cause: str) -> str:
    """Copy the segments from the point where this server parts from the leader.

    Without the `leader`'s history, the newest segments are kept. Returns what was done in words, or
    nothing if the leader has every commit. Raises `OSError`.
    """
    wal, used = Path(data, "pg_wal"), written_segments(data)
    if leader is not None and is_ahead(programs, data, leader) is False:
        return ""
    starts = dict(leader.beyond(file.name for file in used)) if leader else {}
    wanted = [wal / name for name in _remains_last(wal, starts)] if leader else used[::-1]
    if not wanted:
        return ""
    size = wanted[0].stat().st_size
    kept = wanted[: _make_room(data, len(wanted) * size) // size]
    folder = discarded_wal_folder(data) / time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
    os.makedirs(folder.parent, 0o700, exist_ok=True)
    folder.mkdir(0o700, exist_ok=True)
    for file in (*kept, *wal.glob("*.history")):
        write_durably(folder / file.name, file.read_bytes())
    start = f" from {format_lsn(starts[wanted[0].name])} on" if starts else ""
    part = "" if kept == wanted else f" ({len(kept)} of {len(wanted)} segments fit)"
    message = (
        f"{cause} discards its WAL{start}, which may hold commits that a failover or a restore has"
        f" undone; it is kept for {KEPT_DAYS} days in {folder}{part}"
    )
    write_durably(folder / _ABOUT, json.dumps({"text": message}))
    return message


def kept_wal(data: str) -> dict[str, str]:
    """What was said of each complete folder, by its name. Those that are too old are removed."""
    messages = {}
    for folder in sorted(discarded_wal_folder(data).glob("*")):
        with suppress(OSError, ValueError, KeyError):
            if time.time() - folder.stat().st_mtime > KEPT_DAYS * 24 * 3600:
                shutil.rmtree(folder)
            else:
                messages[folder.name] = json.loads((folder / _ABOUT).read_bytes())["text"]
    return messages


def _remains_last(wal: Path, starts: Mapping[str, int]) -> list[str]:
    """The segments in order, but last what lies past the ends of this server's former timelines."""
    newest = max(starts, default="")[:8]
    ends = timeline_ends(read_text(f"{wal}/{newest}.history") or "")

    def is_left_over(name: str) -> bool:
        return name[:8] != newest and starts[name] >= ends.get(timeline_of(name), 0)

    return sorted(starts, key=is_left_over)


def written_segments(data: str) -> list[Path]:
    return [file for file in sorted(Path(data, "pg_wal").glob("*")) if _holds_wal(file)]


def _holds_wal(file: Path) -> bool:
    """A segment that was renamed for later use has its former position in its first page."""
    if not WAL_FILE_NAME.fullmatch(file.name) or not (size := file.stat().st_size):
        return False
    with file.open("rb") as stream:  # xlp_pageaddr, in PostgreSQL's xlog_internal.h
        return int.from_bytes(stream.read(16)[8:], "little") == segment_begin(file.name, size)


def _make_room(data: str, needed: int) -> int:
    """Remove the oldest folders until so many bytes fit; returns how many do."""
    kept_wal(data)
    folders = sorted(discarded_wal_folder(data).glob("*"))
    sizes = [sum(file.stat().st_size for file in folder.iterdir()) for folder in folders]
    free = shutil.disk_usage(os.path.dirname(data)).free
    limit = min(KEPT_BYTES, (free + sum(sizes)) // 4)
    while folders and sum(sizes) + needed > limit:
        shutil.rmtree(folders.pop(0))
        sizes.pop(0)
    return limit - sum(sizes)
