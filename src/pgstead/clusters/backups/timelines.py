"""Chooses the backup and the timeline for a point-in-time recovery. Pure."""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from itertools import pairwise
from math import inf

from pgstead.errors import NotReady, Refused

FAILOVER = "no recovery target specified"
"""PostgreSQL's reason for a timeline that began with a promotion, which abandons no WAL."""

UNREADABLE = 99
"""pgBackRest's status of a repository that gives errors."""

REPLAYED = 32 * 2**20
"""Bytes of WAL that a recovery fetches and replays in a second, as a rule of thumb."""

RESTARTS = 15.0
"""Seconds to stop the servers and to start them again."""

WHAT_CAN = "`pgstead backups` shows what can be restored"


@dataclass(frozen=True, slots=True)
class TakenBackup:
    """A backup: `full`, or `diff` or `incr` with what changed since another.

    Times are seconds since 1970, sizes bytes: of the data, and of what it added to the repository.
    `timeline` and `position` are where it ends in the WAL, `first` is where that begins which a
    restore needs.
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


@dataclass(frozen=True, slots=True)
class Archived:
    """WAL of one timeline that is in the archive without a gap, from `begin` to `end`, in bytes.

    `written` is the time of the last commit in it; 0 where nobody looked, since nothing follows.
    """

    begin: int
    end: int
    written: float = 0.0


@dataclass(frozen=True, slots=True)
class Timeline:
    """A timeline: since when it is archived, and where it left each of those before it.

    `abandons` tells that a recovery began it, which left behind what came after its target.
    `archived` is its WAL, the oldest first.
    """

    number: int
    since: float
    left: Mapping[int, int] = field(default_factory=dict)
    abandons: bool = False
    archived: tuple[Archived, ...] = ()


@dataclass(frozen=True, slots=True)
class Hole:
    """Moments that cannot be restored, since WAL is missing: from `begin` to a later backup.

    `end` is None while there is no later backup.
    """

    begin: float
    end: float | None


@dataclass(frozen=True, slots=True)
class Choice:
    """What to restore, and the timeline to follow from there, as PostgreSQL takes it.

    `number` is that timeline's. At most `wal` bytes are replayed, and all takes about `seconds`.
    """

    backup: TakenBackup
    timeline: str
    number: int
    wal: int
    seconds: float


def choose(taken: Sequence[TakenBackup], timelines: Iterable[Timeline], moment: float) -> Choice:
    """The newest backup before that moment, on the timeline that was written to then.

    After a recovery, the time between its target and itself exists twice: what was confirmed to
    clients then is on the timeline that it left. Raises `Refused` where no backup is old enough, or
    WAL is missing.
    """
    known = _known(taken, timelines)
    line = _line(known, moment)
    usable = [one for one in taken if _leads_to(one, line) and one.end <= moment]
    if not usable:
        raise Refused(
            f"there is no backup from before {shown(moment)} that leads there", hint=WHAT_CAN
        )
    for hole in holes(taken, known):
        if hole.begin <= moment < (hole.end or inf):
            raise Refused(
                f"nothing {in_words(hole)} can be restored: there is a gap in the WAL archive",
                hint=WHAT_CAN,
            )
    best = max(usable, key=lambda one: one.end)
    # PostgreSQL finds a timeline by its history file, and the backup's own may have none.
    name = "current" if line.number == best.timeline else str(line.number)
    archived = (*line.left.values(), *(row.end for row in line.archived), best.position)
    later = (one.position for one in taken if _leads_to(one, line) and one.end > moment)
    wal = max(0, min(later, default=max(archived)) - (best.first or best.position))
    # Files come back about as fast as they were saved, by the full backup and those after it.
    full = max((one.end for one in taken if one.kind == "full" and one.end <= best.end), default=0)
    copying = sum(one.end - one.begin for one in taken if full <= one.end <= best.end)
    seconds = copying + wal / REPLAYED + RESTARTS
    return Choice(best, "latest" if line is known[-1] else name, line.number, wal, seconds)


def _known(taken: Sequence[TakenBackup], timelines: Iterable[Timeline]) -> list[Timeline]:
    """All timelines, also those whose history nobody archived."""
    begun = {one.timeline: Timeline(one.timeline, one.begin) for one in reversed(taken)}
    told = {one.number: one for one in timelines}
    return sorted({1: Timeline(1, 0.0), **begun, **told}.values(), key=lambda one: one.number)


def _line(known: Sequence[Timeline], moment: float) -> Timeline:
    """The timeline that was written to at that moment."""
    return next(
        (before for before, after in pairwise(known) if after.abandons and after.since > moment),
        known[-1],
    )


def holes(taken: Sequence[TakenBackup], timelines: Iterable[Timeline]) -> tuple[Hole, ...]:
    """The moments since the first backup that cannot be restored, the oldest first."""
    if not taken:
        return ()
    known = _known(taken, timelines)
    first = min(one.end for one in taken)
    found: list[Hole] = []
    # From one recovery to the next, all moments are on the same timeline and its ancestors.
    left = {one.since for one in known if one.abandons and one.since > first}
    for begin, end in pairwise((first, *sorted(left), inf)):
        line = _line(known, begin)
        at = begin
        for backup in sorted(taken, key=lambda one: one.end):
            if _leads_to(backup, line) and at < end:
                if at < backup.end:
                    _add(found, at, min(backup.end, end))
                at = max(at, _reaches(backup, line, known))
        if at < end:
            _add(found, at, end)
    return tuple(found)


def _add(found: list[Hole], begin: float, end: float) -> None:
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
        for row in one.archived if one.number >= backup.timeline else ():
            if at < row.begin < end:
                return backup.end if at < backup.position else max(backup.end, written)
            if row.begin <= at < min(row.end, end):
                at = min(row.end, end)
                written = row.written if row.end <= end else 0.0
    return inf


def _leads_to(backup: TakenBackup, line: Timeline) -> bool:
    if backup.timeline == line.number:
        return True
    return backup.position <= line.left.get(backup.timeline, -1)


def parse_backups(text: str) -> tuple[TakenBackup, ...]:
    """The backups in what `pgbackrest info` says, the oldest first.

    Raises `NotReady` if it could not read the repository, `Refused` if that is another cluster's.
    """
    # With a wrong key, pgBackRest quotes what it has decrypted, control characters included.
    stanzas = json.loads(text or "[]", strict=False)
    for status in (repository["status"] for one in stanzas for repository in one["repo"]):
        if status["code"] == UNREADABLE:
            raise NotReady(f"the repository cannot be read: {_unreadable(status['message'])}")
    for stanza in stanzas:  # each is named after its cluster's identifier
        if others := {str(one["system-id"]) for one in stanza.get("db", ())} - {stanza.get("name")}:
            raise Refused(
                f"the repository holds the backups of another cluster ({min(others)})"
                f" where those of this one ({stanza['name']}) belong",
                hint="move them away, or name another repository; they are never overwritten",
            )
    return tuple(
        TakenBackup(
            label=one["label"],
            kind=one["type"],
            begin=one["timestamp"]["start"],
            end=one["timestamp"]["stop"],
            size=one["info"]["size"],
            stored=one["info"]["repository"]["delta"],
            timeline=int(one["archive"]["stop"][:8], 16),
            position=position(one["lsn"]["stop"]),
            first=position(one["lsn"]["start"]),
        )
        for stanza in stanzas
        for one in stanza["backup"]
        if not one.get("error") and one["archive"]["stop"]
    )


def _unreadable(said: str) -> str:
    """With a wrong key, pgBackRest quotes the noise that it has decrypted."""
    if "CryptoError" in said or "FormatError" in said:
        return "it is encrypted with another key than this stack's, or its backup.info is damaged"
    return said


def parse_timelines(text: str) -> tuple[Timeline, ...]:
    """The timelines in what the machine's script says.

    For each that has a history a line `FILE TIME`, then the history; for each row of WAL files in
    the archive a line `wal TIMELINE BEGIN END WRITTEN`.
    """
    found: dict[int, Timeline] = {}
    archived: dict[int, list[Archived]] = {}
    number = 0
    for words in filter(None, (line.split(None, 2) for line in text.splitlines())):
        if words[0].endswith(".history"):
            number = int(words[0][:8], 16)
            found[number] = Timeline(number, float(words[1]))
        elif words[0] == "wal":
            begin, end, written = words[2].split()
            row = Archived(int(begin), int(end), float(written))
            archived.setdefault(int(words[1]), []).append(row)
        elif number and words[0].isdigit():
            last, left_at = found[number], position(words[1])
            # A recovery may have ended before the timeline began that it was to follow.
            left = {one: min(at, left_at) for one, at in last.left.items()}
            left[int(words[0])] = left_at
            abandons = len(words) > 2 and words[2] != FAILOVER  # noqa: PLR2004 - the reason
            found[number] = replace(last, left=left, abandons=abandons)
    for number, rows in archived.items():
        known = found.get(number, Timeline(number, 0.0))
        found[number] = replace(known, archived=tuple(rows))
    return tuple(found[number] for number in sorted(found))


def position(text: str) -> int:
    """A place in the WAL, written `0/5000000`, as a number of bytes."""
    high, low = text.split("/")
    return (int(high, 16) << 32) + int(low, 16)


def shown(moment: float) -> str:
    """A moment in the time zone of this machine."""
    return datetime.fromtimestamp(moment, UTC).astimezone().strftime("%Y-%m-%d %H:%M:%S %Z")


def in_words(hole: Hole) -> str:
    """Its moments, as `from A to B` or `after A`."""
    if hole.end is None:
        return f"after {shown(hole.begin)}"
    return f"from {shown(hole.begin)} to {shown(hole.end)}"


def window(taken: Sequence[TakenBackup], missing: Sequence[Hole]) -> str:
    """Which moments can be restored, in words."""
    since = f"any moment since {shown(taken[0].end)} can be restored"
    if not missing:
        return since
    return f"{since}, but none {', and none '.join(map(in_words, missing))}"
