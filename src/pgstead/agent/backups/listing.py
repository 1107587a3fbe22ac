"""Lists a cluster's backups and its WAL archive.

S3 and SFTP take one request for each folder of the archive, and terabytes of WAL are thousands of
folders. So what was listed is remembered, and only what may have changed is listed again.
"""

from __future__ import annotations

import hashlib
import json
import os
import re
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass, replace
from math import inf
from typing import Any

from pgstead.agent.backups.repository import check_mounted
from pgstead.agent.backups.server import Failure, Server
from pgstead.agent.backups.timelines import (
    Archived,
    BackupDetails,
    Stanza,
    Timeline,
    holes,
    joined_rows,
    read_details,
    read_history,
    read_info,
)
from pgstead.agent.backups.wal import written
from pgstead.agent.common.files import read_text, write_durably
from pgstead.agent.common.pgdata import read_postmaster
from pgstead.agent.common.wal import segment_at, segment_begin, timeline_of

INFO_SECONDS = 10
"""For the repository to list its backups."""

_AT_ONCE = 8
"""Folders that are listed at the same time."""


@dataclass(frozen=True)
class Effort:
    """How thoroughly the archive is listed.

    Folders that were listed more than `age` seconds ago are listed again, for `again` seconds at
    most. Those that were never listed get `first` seconds.
    """

    age: float
    again: float
    first: float


THOROUGH = Effort(age=0, again=20, first=inf)
"""For a restore, and for `pgstead backups`."""

ROUTINE = Effort(age=600, again=5, first=30)
"""For the schedule, which so finds files that were removed."""

GLANCE = Effort(age=inf, again=0, first=2)
"""For `status`."""


@dataclass(frozen=True)
class Listing:
    """The timelines with their WAL. `unlisted` folders (time was up) count as complete.

    `caught_up` tells that the archive has the last segment that this leader takes for archived.
    """

    timelines: tuple[Timeline, ...] = ()
    unlisted: int = 0
    caught_up: bool = False


def read_stanza(server: Server, seconds: float = INFO_SECONDS) -> Stanza:
    """This cluster's backups. Raises `Failure` if they cannot be read, or are another cluster's."""
    found = read_info(server.backrest("--output=json", "info", seconds=seconds))
    check_mounted(server)
    stanza = found[0] if found else Stanza(server.stanza())
    if stanza.unreadable:
        raise Failure(stanza.unreadable, kind="unreadable")
    if stanza.foreign:
        raise Failure(
            f"the repository holds the backups of another cluster ({stanza.foreign})"
            f" where those of this one ({stanza.name}) belong",
            hint="move them away, or name another repository; they are never overwritten",
            kind="foreign",
        )
    return stanza


def backup_details(server: Server, label: str) -> BackupDetails:
    """What the manifest of that backup tells."""
    words = ("--output=json", f"--set={label}", "info")
    return read_details(server.backrest(*words, seconds=server.patience))


def list_timelines(server: Server) -> tuple[Timeline, ...]:
    """The timelines in the archive, with their WAL."""
    return list_archive(server, read_stanza(server), THOROUGH).timelines


def is_superseded(server: Server, *, segment: str) -> bool:
    """Whether no backup needs that segment. Raises `Failure` if one may, for the shell.

    One began after it; or there is none yet, and the archive begins later, as in a new repository.
    """
    stanza = read_stanza(server)
    ends = segment_begin(segment, stanza.segment_size) + stanza.segment_size
    if stanza.taken:
        begins = stanza.taken[-1].first
    else:
        timelines = list_archive(server, stanza, GLANCE).timelines
        begins = min((row.begin for line in timelines for row in line.archived), default=0)
    if begins < ends:
        raise Failure(f"no backup began after {segment}")
    return True


def place_of(server: Server) -> str:
    """A word for this cluster in this repository: what is known of one holds for no other."""
    keys = "type|path|s3-bucket|s3-endpoint|storage-port|sftp-host|sftp-host-port"
    lines = re.findall(rf"^repo1-(?:{keys})=.*", read_text(server.conf) or "", re.MULTILINE)
    return hashlib.sha256(repr((server.stanza(), sorted(lines))).encode()).hexdigest()[:16]


def read_note(server: Server, name: str) -> dict[str, Any]:
    """A note in JSON; empty if it is missing, or about another cluster or repository."""
    with suppress(ValueError):
        found = json.loads(read_text(server.note(name)) or "{}")
        if isinstance(found, dict) and found.get("place") == place_of(server):
            return found
    return {}


def write_note(server: Server, name: str, content: dict[str, Any]) -> None:
    """Write a note in JSON, unless the disk is full. Listings and `status` wait for no disk."""
    with suppress(OSError):
        text = json.dumps({**content, "place": place_of(server)})
        write_durably(server.note(name), text, sync=False)


def stray_timelines(server: Server, stanza: Stanza) -> list[int]:
    """Those that a leader has last recorded, also in a repository that was moved since."""
    stored = (json.loads(each.get("pgstead-strays", "{}")) for each in stanza.annotations.values())
    last = max((read_note(server, "strays.json"), *stored), key=lambda record: record.get("at", 0))
    return list(last.get("timelines", ()))


def runs_as_leader(server: Server) -> bool:
    """Whether PostgreSQL runs on this machine, and not as a standby."""
    pid = read_postmaster(server.data).pid
    runs = pid.isdigit() and os.path.exists(f"/proc/{pid}")
    return runs and not os.path.exists(f"{server.data}/standby.signal")


def waiting_files(server: Server) -> dict[str, float]:
    """The files of WAL that this repository has yet to take, and since when each waits."""
    found, taken = {}, _taken_ahead(server)
    with suppress(OSError), os.scandir(f"{server.data}/pg_wal/archive_status") as entries:
        for one in entries:
            if one.name.endswith(".ready") and one.name[: -len(".ready")] not in taken:
                with suppress(OSError):  # it was archived meanwhile
                    found[one.name[: -len(".ready")]] = one.stat().st_mtime
    return found


def _taken_ahead(server: Server) -> set[str]:
    """Files that this repository has, and that PostgreSQL keeps for the other one."""
    if server.other:
        with suppress(OSError):
            marks = os.listdir(server.note(f"spool/archive/{server.stanza()}/out"))
            return {name[: -len(".ok")] for name in marks if name.endswith(".ok")}
    return set()


def list_archive(server: Server, stanza: Stanza, effort: Effort) -> Listing:
    if not stanza.archive:
        return Listing()
    pending = _first_pending(server)
    # After a failover, a segment of the new timeline may get there before those of the former one.
    backlog = [pending, *waiting_files(server)] if pending else []
    root = f"archive/{stanza.name}/{stanza.archive}"
    entries = json.loads(server.backrest("--output=json", "repo-ls", root, seconds=20))
    noted = {} if server.stanza_of else read_note(server, "archive.json")
    if noted.get("root") != root:
        noted = {"root": root, "folders": {}, "histories": {}, "commits": {}}
    names = sorted(one for one in entries if re.fullmatch("[0-9A-F]{16}", one))
    noted["folders"] = {name: one for name, one in noted["folders"].items() if name in entries}
    try:
        _list_folders(server, noted, names, pending, effort)
        lines = _read_histories(server, noted, entries)
        timelines = _with_rows(lines, noted["folders"], names, stanza.segment_size, backlog)
        strays = stray_timelines(server, stanza)
        timelines = [replace(line, stray=line.number in strays) for line in timelines]
        if holes(stanza.taken, timelines):
            timelines = _with_last_commits(server, noted, timelines, stanza.segment_size)
    finally:
        if not server.stanza_of:
            write_note(server, "archive.json", noted)
    caught_up = not pending or any(
        row.end >= segment_begin(pending, stanza.segment_size)
        for one in timelines
        if one.number == timeline_of(pending)
        for row in one.archived
    )
    return Listing(tuple(timelines), len(names) - len(noted["folders"]), caught_up)


def _first_pending(server: Server) -> str:
    """The first segment that this machine's running leader has yet to archive, if there is one.

    Segments are archived side by side, so a later one may be there first. That is no gap.
    """
    if server.stanza_of or not runs_as_leader(server):
        return ""
    names = sorted(os.listdir(f"{server.data}/pg_wal/archive_status"))
    whole = [one[:24] for one in names if re.fullmatch(r"[0-9A-F]{24}\.(ready|done)", one)]
    waiting = waiting_files(server)
    following = f"{int(whole[-1], 16) + 1:024X}" if whole else ""
    return next((name for name in whole if name in waiting), following)


def _list_folders(
    server: Server, noted: dict[str, Any], names: Sequence[str], pending: str, effort: Effort
) -> None:
    """Bring the noted folders up to date: for each, the numbers of its segments as ranges."""
    folders = noted["folders"]
    now = time.time()

    def grows(name: str) -> bool:
        return name in names[-2:] or (name[:8] == pending[:8] and name >= pending[:16])

    def list_one(name: str) -> None:
        said = server.backrest("repo-ls", f"{noted['root']}/{name}", seconds=20)
        # A segment that is being written has another end.
        whole = re.findall(r"^\w{16}(\w{8})-[0-9a-f]{40}(?:\.(?!tmp)\w+)?$", said, re.MULTILINE)
        rows = joined_rows((int(one, 16), int(one, 16) + 1) for one in whole)
        ranges = [(row.begin, row.end) for row in rows]
        folders[name] = {"at": now, "grows": grows(name), "segments": ranges}

    growing = [one for one in names if grows(one) or folders.get(one, {}).get("grows")]
    others = [one for one in reversed(names) if one not in growing]
    new = [one for one in others if one not in folders]
    old = [one for one in others if one in folders and abs(now - folders[one]["at"]) >= effort.age]
    old.sort(key=lambda one: folders[one]["at"])
    with ThreadPoolExecutor(_AT_ONCE) as pool:
        for some, seconds in ((growing, inf), (new, effort.first), (old, effort.again)):
            until = time.monotonic() + seconds
            for index in range(0, len(some), _AT_ONCE):
                if time.monotonic() >= until:
                    break
                list(pool.map(list_one, some[index : index + _AT_ONCE]))


def _read_histories(
    server: Server, noted: dict[str, Any], entries: dict[str, Any]
) -> dict[int, Timeline]:
    known, noted["histories"] = noted["histories"], {}
    found = {}
    for name, entry in entries.items():
        if re.fullmatch(r"[0-9A-F]{8}\.history", name):
            since, text = known.get(name, (None, ""))
            if since != entry["time"]:
                text = server.backrest("repo-get", f"{noted['root']}/{name}", seconds=20)
            noted["histories"][name] = (entry["time"], text)
            line = read_history(timeline_of(name), entry["time"], text)
            if line.left:  # else it only stands for a number that was skipped
                found[line.number] = line
    return found


def _with_rows(
    lines: dict[int, Timeline],
    folders: dict[str, Any],
    names: Sequence[str],
    size: int,
    backlog: Sequence[str],
) -> list[Timeline]:
    """On the timelines of the `backlog`, rows that begin after its first segment are left out."""
    unfinished = set(map(timeline_of, backlog))
    pieces: dict[int, list[tuple[int, int]]] = {}
    for name in names:
        base = segment_begin(f"{name}00000000", size)
        ranges = folders[name]["segments"] if name in folders else [(0, 2**32 // size)]
        own = pieces.setdefault(timeline_of(name), [])
        own += [(base + first * size, base + end * size) for first, end in ranges]
    found = dict(lines)
    for number, own in pieces.items():
        rows = joined_rows(own)
        if number in unfinished:
            rows = tuple(row for row in rows if row.begin <= segment_begin(backlog[0], size))
        found[number] = replace(lines.get(number, Timeline(number, 0.0)), archived=rows)
    return [found[number] for number in sorted(found)]


def _with_last_commits(
    server: Server, noted: dict[str, Any], timelines: list[Timeline], size: int
) -> list[Timeline]:
    """With the time of the last commit in each row that a gap follows."""
    known, noted["commits"] = noted["commits"], {}

    def dated(line: Timeline, row: Archived) -> Archived:
        last = (row.end - 1) // size * size
        starts = range(last, max(row.begin // size * size, last - 2 * size) - 1, -size)
        names = [segment_at(line.number, at, size) for at in starts]
        key = f"{names[0]} {row.end}" if row.end % size else names[0]
        if key not in known:
            with suppress(Failure):
                known[key] = written(server, names, row.end)
        if key in known:
            noted["commits"][key] = known[key]
        return replace(row, written=known.get(key, 0.0))

    def with_commit(line: Timeline, row: Archived) -> Archived:
        if row is line.archived[-1] and not any(
            one.left.get(line.number, -1) >= row.end and one.archived[0].begin > row.end
            for one in timelines
            if one.archived
        ):
            return row
        return dated(line, row)

    def parts(line: Timeline, row: Archived) -> tuple[Archived, ...]:
        """A site that was lost has written on, and lacks the start of the other site's timeline."""
        whole, newest = with_commit(line, row), timelines[-1]
        fork = newest.left.get(line.number, -1)
        later = (one for one in timelines if one.number > line.number)
        goes_on = any(
            then.begin <= fork < then.end
            for one in later
            if one is newest or one.number in newest.left
            for then in one.archived
        )
        if goes_on or not row.begin < fork < row.end:
            return (whole,)
        return dated(line, replace(row, end=fork)), replace(whole, begin=fork)

    return [
        replace(line, archived=tuple(one for row in line.archived for one in parts(line, row)))
        for line in timelines
    ]
