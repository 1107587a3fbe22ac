"""What a repository holds: the one reader of pgBackRest's `info`, and the one rule for gaps.

Pure. pgstead imports it too.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from math import inf
from typing import Any

from pgstead.agent.common.wal import parse_lsn, segment_begin, timeline_of

FAILOVER = "no recovery target specified"
"""PostgreSQL's reason for a timeline that began with a promotion, which abandons no WAL."""

UNREADABLE = 99
"""pgBackRest's status of a repository that gives errors."""


@dataclass(frozen=True)
class TakenBackup:
    """A backup: `full`, or `diff` or `incr` with what changed since another.

    Times are seconds since 1970, sizes bytes: of the data, and of what it added to the repository.
    `timeline` and `position` are where it ends in the WAL, `first` is where that begins which a
    restore needs. A `damaged` one can be restored, but has a page with a wrong checksum.
    """

    label: str
    kind: str
    begin: float
    end: float
    size: int
    stored: int
    timeline: int
    position: int
    first: int = 0
    damaged: bool = False


@dataclass(frozen=True)
class Archived:
    """WAL of one timeline that is in the archive without a gap, from `begin` to `end`, in bytes.

    `written` is the time of the last commit in it; 0 where nobody looked, since nothing follows.
    """

    begin: int
    end: int
    written: float = 0.0


@dataclass(frozen=True)
class Timeline:
    """A timeline: since when it is archived, and where it left each of those before it.

    `abandons` tells that a recovery began it, which left behind what came after its target.
    `archived` is its WAL, the oldest first. No restore follows a `stray` one (`own_line.py`).
    """

    number: int
    since: float
    left: Mapping[int, int] = field(default_factory=dict)
    abandons: bool = False
    archived: tuple[Archived, ...] = ()
    stray: bool = False


@dataclass(frozen=True)
class Hole:
    """Moments that cannot be restored, since WAL is missing: from `begin` to a later backup.

    `end` is None while there is no later backup.
    """

    begin: float
    end: float | None


@dataclass(frozen=True)
class Stanza:
    """One cluster in a repository. Its `name` is its system identifier.

    `taken` are its backups, the oldest first, and `annotations` theirs by label. `archive` is the
    folder of its WAL, such as `17-1`. `busy` tells that this machine takes a backup now.
    `unreadable` says why the repository could not be read; `foreign` is the identifier of another
    cluster whose backups are in its place.
    """

    name: str
    taken: tuple[TakenBackup, ...] = ()
    version: str = ""
    archive: str = ""
    segment_size: int = 2**24
    annotations: Mapping[str, Mapping[str, str]] = field(default_factory=dict)
    busy: bool = False
    unreadable: str = ""
    foreign: str = ""


@dataclass(frozen=True)
class BackupDetails:
    """What only a backup's manifest tells.

    `damaged` are files below the data folder. `links` and `tablespaces` give the place of each, by
    name and by OID.
    """

    damaged: tuple[str, ...]
    links: Mapping[str, str]
    tablespaces: Mapping[int, str]


def read_info(text: str) -> list[Stanza]:
    """The clusters in what `pgbackrest info --output=json` prints."""
    # With a wrong key, pgBackRest quotes what it has decrypted, control characters included.
    return [_read_stanza(one) for one in json.loads(text or "[]", strict=False)]


def _read_stanza(said: Mapping[str, Any]) -> Stanza:
    name = said.get("name", "")
    for status in (one["status"] for one in said["repo"]):
        if status["code"] == UNREADABLE:
            return Stanza(name, unreadable=_why_unreadable(status["message"]))
    # `stanza-upgrade` adds an entry. Only the last one's backups and WAL belong together.
    current = max(said.get("db", ()), key=lambda one: one["id"], default=None)
    if current is None:
        return Stanza(name)
    backups = [
        one
        for one in said["backup"]
        if one["database"]["id"] == current["id"] and one["archive"]["stop"]
    ]
    archives = [
        one["id"] for one in said.get("archive", ()) if one["database"]["id"] == current["id"]
    ]
    return Stanza(
        name,
        taken=tuple(map(_read_backup, backups)),
        version=current["version"],
        archive=archives[-1] if archives else f"{current['version']}-{current['id']}",
        segment_size=_segment_size_of(backups),
        annotations={one["label"]: one.get("annotation") or {} for one in backups},
        busy=said["status"].get("lock", {}).get("backup", {}).get("held", False),
        foreign="" if str(current["system-id"]) == name else str(current["system-id"]),
    )


def _why_unreadable(said: str) -> str:
    if "CryptoError" in said or "FormatError" in said:
        said = "it is encrypted with another key than this stack's, or its backup.info is damaged"
    return f"the repository cannot be read: {said}"


def _read_backup(said: Mapping[str, Any]) -> TakenBackup:
    return TakenBackup(
        label=said["label"],
        kind=said["type"],
        begin=said["timestamp"]["start"],
        end=said["timestamp"]["stop"],
        size=said["info"]["size"],
        stored=said["info"]["repository"]["delta"],
        timeline=timeline_of(said["archive"]["stop"]),
        position=parse_lsn(said["lsn"]["stop"]),
        first=parse_lsn(said["lsn"]["start"]),
        damaged=bool(said.get("error")),
    )


def _segment_size_of(backups: Sequence[Mapping[str, Any]]) -> int:
    """The size with which each backup's first position is in its first segment."""
    starts = [(one["archive"]["start"], parse_lsn(one["lsn"]["start"])) for one in backups]
    for size in (2**24, *(1 << power for power in range(20, 31))):
        if all(0 <= at - segment_begin(name, size) < size for name, at in starts):
            return size
    return 2**24


def read_details(text: str) -> BackupDetails:
    """What `pgbackrest info --output=json --set=LABEL` adds; nothing if the backup is gone."""
    stanzas = json.loads(text or "[]", strict=False)
    said: Mapping[str, Any] = next((one for each in stanzas for one in each["backup"]), {})
    return BackupDetails(
        tuple(said.get("error-list") or ()),
        {one["name"]: one["destination"] for one in said.get("link") or ()},
        {one["oid"]: one["destination"] for one in said.get("tablespace") or ()},
    )


def read_history(number: int, since: float, text: str) -> Timeline:
    """The timeline that a history file describes."""
    left: dict[int, int] = {}
    abandons = False
    for former, lsn, *reason in (
        line.split(None, 2) for line in text.splitlines() if line.strip()[:1].isdigit()
    ):
        # A recovery may have ended before the timeline began that it was to follow.
        left = {one: min(at, parse_lsn(lsn)) for one, at in left.items()}
        left[int(former)] = parse_lsn(lsn)
        abandons = reason not in ([], [FAILOVER])
    return Timeline(number, since, left, abandons)


def joined_rows(pieces: Iterable[Sequence[int]]) -> tuple[Archived, ...]:
    """Pieces of one timeline's WAL, each a begin and an end, as few rows as possible."""
    rows: list[list[int]] = []
    for begin, end in sorted(map(tuple, pieces)):
        if rows and begin <= rows[-1][1]:
            rows[-1][1] = max(rows[-1][1], end)
        else:
            rows.append([begin, end])
    return tuple(Archived(begin, end) for begin, end in rows)


def known_timelines(taken: Sequence[TakenBackup], timelines: Iterable[Timeline]) -> list[Timeline]:
    """All timelines but the stray ones, also those whose history nobody archived."""
    begun = {one.timeline: Timeline(one.timeline, one.begin) for one in reversed(taken)}
    told = {one.number: one for one in timelines}
    every = {1: Timeline(1, 0.0), **begun, **told}
    return [every[number] for number in sorted(every) if not every[number].stray]


def timeline_at(known: Sequence[Timeline], moment: float) -> Timeline:
    """The timeline that was written to at that moment."""
    for index, after in enumerate(known[1:]):
        if after.abandons and after.since > moment:
            return known[index]
    return known[-1]


def holes(taken: Sequence[TakenBackup], timelines: Iterable[Timeline]) -> tuple[Hole, ...]:
    """The moments since the first backup that cannot be restored, the oldest first."""
    if not taken:
        return ()
    known = known_timelines(taken, timelines)
    first = min(one.end for one in taken)
    found: list[Hole] = []
    # From one recovery to the next, all moments are on the same timeline and its ancestors.
    left = {one.since for one in known if one.abandons and one.since > first}
    begins = [first, *sorted(left), inf]
    for index, end in enumerate(begins[1:]):
        at = begins[index]
        line = timeline_at(known, at)
        for backup in sorted(taken, key=lambda one: one.end):
            if leads_to(backup, line) and at < end:
                if at < backup.end:
                    _add_hole(found, at, min(backup.end, end))
                at = max(at, _reaches(backup, line, known))
        if at < end:
            _add_hole(found, at, end)
    return tuple(found)


def is_cut_off(taken: Sequence[TakenBackup], timelines: Iterable[Timeline], number: int) -> bool:
    """Whether none of these backups leads to the end of that timeline, as far as it is archived."""
    missing = holes(taken, (one for one in timelines if one.number <= number))
    return bool(missing) and missing[-1].end is None


def _add_hole(found: list[Hole], begin: float, end: float) -> None:
    if found and found[-1].end == begin:
        begin = found.pop().begin
    found.append(Hole(begin, None if end == inf else end))


def _reaches(backup: TakenBackup, line: Timeline, known: Iterable[Timeline]) -> float:
    """Until when it brings back any moment: its own end if WAL is missing that it needs itself.

    The file in which a timeline ends is read from the next one, which holds both parts.
    """
    ends: dict[int, float] = {**line.left, line.number: inf}
    at: float = backup.first or backup.position
    written = 0.0
    for one in known:
        end = ends.get(one.number, -inf)
        # The archive may have another timeline under the number of an ancestor.
        is_same = all(min(fork, end) == ends.get(former) for former, fork in one.left.items())
        if not is_same and one.number in line.left and backup.timeline <= one.number:
            return max(backup.end, written)
        for row in one.archived if one.number >= backup.timeline else ():
            if at < row.begin < end:
                return backup.end if at < backup.position else max(backup.end, written)
            if row.begin <= at < min(row.end, end):
                at = min(row.end, end)
                written = row.written if row.end <= end else 0.0
    return inf


def archive_end(line: Timeline, known: Iterable[Timeline], size: int) -> int:
    """Where the archived WAL of that timeline and its ancestors ends. `size` is a segment's."""
    former = (
        min(row.end, line.left[one.number] // size * size)
        for one in known
        for row in one.archived
        if row.begin + size <= line.left.get(one.number, 0)
    )
    return max((*former, *(row.end for row in line.archived)), default=0)


def leads_to(backup: TakenBackup, line: Timeline) -> bool:
    """Whether a recovery from that backup can follow that timeline."""
    if backup.timeline == line.number:
        return True
    return backup.position <= line.left.get(backup.timeline, -1)
