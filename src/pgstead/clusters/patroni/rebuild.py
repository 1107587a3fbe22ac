"""Whether a standby is copied again from the leader, and what happens to its old data. Pure."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field
from enum import StrEnum

from pgstead.clusters.patroni.rolling_restart import PAUSED

BY_NAME = "pgstead rebuild"
"""The command for a standby that `up` leaves to the user."""

SEGMENT = re.compile(r"[0-9A-F]{24}")
"""The name of a WAL file: timeline, then the two halves of its number."""

DAMAGED = re.compile(
    r"could not locate (a valid|required) checkpoint record"
    r"|could not find redo location referenced by checkpoint record"
    r"|incorrect checksum in control file"
    r'|could not (open|read) (file|directory) "(base|global|pg_[a-z]+)/'
    r'|relation mapping file ".*" contains'
    r"|invalid page in block"
    r"|references to invalid pages"
    r"|could not access status of transaction"
    r"|is not a valid data directory"
    r"|requested timeline \d+ (is not a child of|does not contain)"
    r"|WAL ends before (end of online backup|consistent recovery point)"
    r"|requested WAL segment \w+ has already been removed"
)
"""PostgreSQL's messages that mean damaged data: more space, memory or settings do not help."""


class Do(StrEnum):
    """What to do about a standby: nothing, copy it, copy it and keep its old data, or refuse."""

    NOTHING = "nothing"
    COPY = "copy"
    KEEP = "keep"
    REFUSE = "refuse"


@dataclass(frozen=True, slots=True)
class Verdict:
    """What to do about a standby, and why."""

    do: Do
    reason: str = ""


@dataclass(frozen=True, slots=True)
class Timelines:
    """A leader's WAL: its timeline, how far it is written, and where each earlier one ended.

    Positions are in bytes. `segment` is the size of a WAL file, `system` the cluster's id.
    """

    current: int
    end: int
    left: Mapping[int, int] = field(default_factory=dict)
    segment: int = 16 * 2**20
    system: str = ""

    def shared(self, timeline: int) -> int:
        """Up to which position another server's WAL on that timeline equals the leader's."""
        return self.end if timeline == self.current else self.left.get(timeline, 0)

    def beyond(self, names: Iterable[str]) -> tuple[tuple[str, int], ...]:
        """The standby's WAL files that may hold what the leader lacks, and from which position."""
        found = []
        for name in sorted(filter(SEGMENT.fullmatch, names)):
            timeline, high, low = (int(name[at : at + 8], 16) for at in (0, 8, 16))
            begin = (high * (2**32 // self.segment) + low) * self.segment
            shared = self.shared(timeline)
            if begin + self.segment > shared:
                found.append((name, max(begin, shared)))
        return tuple(found)


@dataclass(frozen=True, slots=True)
class Standby:
    """A member that may be copied again.

    `damage` says in PostgreSQL's words why it cannot serve; it is empty where the data is not
    known to be the cause. `ahead`: it holds transactions that the leader lacks; None where that
    cannot be known.
    """

    name: str
    leads: bool = False
    streams: bool = False
    copying: bool = False
    damage: str = ""
    ahead: bool | None = None


def decide(
    standby: Standby,
    *,
    leader: str,
    paused: bool = False,
    others: Collection[str] = (),
    named: bool,
) -> Verdict:
    """What to do about a standby; `leader` is the serving leader, if there is one.

    `others` are the other standbys that stream. Unless the user `named` the standby, only
    damaged data is replaced, and only if the leader has all of it.
    """
    if standby.copying and leader:
        return Verdict(Do.NOTHING, "it is being copied from the leader already")
    if hindrance := _hindrance(standby, leader=leader, paused=paused):
        return Verdict(Do.REFUSE, hindrance)
    return _named(standby, others) if named else _unnamed(standby)


def _hindrance(standby: Standby, *, leader: str, paused: bool) -> str:
    if standby.leads:
        return "it leads: switch over to another member first"
    if not leader:
        return "no leader serves, so its data may be the only copy"
    return PAUSED if paused else ""


def _unnamed(standby: Standby) -> Verdict:
    if standby.streams or not standby.damage:
        return Verdict(Do.NOTHING)
    if standby.ahead is False:
        return Verdict(Do.COPY, standby.damage)
    return Verdict(Do.REFUSE, _why_not(standby))


def _named(standby: Standby, others: Collection[str]) -> Verdict:
    if standby.ahead is not False:
        return Verdict(Do.KEEP, _why_not(standby))
    if standby.streams and not others:
        return Verdict(Do.KEEP, "it is the only standby that streams")
    return Verdict(Do.COPY, standby.damage)


def _why_not(standby: Standby) -> str:
    if standby.ahead:
        return "it holds transactions that the leader lacks"
    return "it cannot be known whether it holds transactions that the leader lacks"


def damage_in(lines: Iterable[str]) -> str:
    """The last log line that reports damaged data; empty if there is none."""
    return next((line for line in reversed(list(lines)) if DAMAGED.search(line)), "")


def holds_more(said: Iterable[str]) -> bool | None:
    """Whether `pg_waldump` found a finished transaction in the WAL `beyond` the leader's.

    None if it could not read something. WAL ends where no valid record follows, as for
    PostgreSQL itself. Files prepared or renamed for later use hold 0 bytes of it.
    """
    lines = [line for line in said if line.strip()]
    if any(_FINISHED.search(line) for line in lines):
        return True
    return None if any(not _END_OF_WAL.search(line) for line in lines) else False


_FINISHED = re.compile(r"\bdesc: (COMMIT|PREPARE)")
_END_OF_WAL = re.compile(r"could not find a valid record|error in WAL record|\b0 bytes?\b")
