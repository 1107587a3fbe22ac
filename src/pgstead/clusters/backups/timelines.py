"""Chooses the backup and the timeline for a point-in-time recovery. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from math import inf
from typing import Any

from pgstead.agent.backups.timelines import (
    Archived,
    Hole,
    TakenBackup,
    Timeline,
    holes,
    known_timelines,
    leads_to,
    position,
    timeline_at,
)
from pgstead.errors import Refused

__all__ = [
    "Archived",
    "Choice",
    "Hole",
    "TakenBackup",
    "Timeline",
    "choose",
    "holes",
    "in_words",
    "position",
    "shown",
    "timelines_of",
    "window",
]

REPLAYED = 32 * 2**20
"""Bytes of WAL that a recovery fetches and replays in a second, as a rule of thumb."""

RESTARTS = 15.0
"""Seconds to stop the servers and to start them again."""

WHAT_CAN = "`pgstead backups` shows what can be restored"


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
    known = known_timelines(taken, timelines)
    line = timeline_at(known, moment)
    usable = [one for one in taken if leads_to(one, line) and one.end <= moment]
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
    later = (one.position for one in taken if leads_to(one, line) and one.end > moment)
    wal = max(0, min(later, default=max(archived)) - (best.first or best.position))
    # Files come back about as fast as they were saved, by the full backup and those after it.
    full = max((one.end for one in taken if one.kind == "full" and one.end <= best.end), default=0)
    copying = sum(one.end - one.begin for one in taken if full <= one.end <= best.end)
    seconds = copying + wal / REPLAYED + RESTARTS
    return Choice(best, "latest" if line is known[-1] else name, line.number, wal, seconds)


def timelines_of(answer: Iterable[Mapping[str, Any]]) -> tuple[Timeline, ...]:
    """The timelines that a machine has sent as JSON."""
    return tuple(
        Timeline(
            one["number"],
            one["since"],
            {int(number): at for number, at in one["left"].items()},
            one["abandons"],
            tuple(Archived(**row) for row in one["archived"]),
        )
        for one in answer
    )


def shown(moment: float) -> str:
    """A moment in the time zone of this machine."""
    return datetime.fromtimestamp(moment, UTC).astimezone().strftime("%Y-%m-%d %H:%M:%S %Z")


def in_words(hole: Hole) -> str:
    """Its moments, as `from A to B` or `after A`."""
    if hole.end is None:
        return f"after {shown(hole.begin)}"
    return f"from {shown(hole.begin)} to {shown(hole.end)}"


def window(taken: Sequence[TakenBackup], missing: Sequence[Hole], limit: str = "") -> str:
    """Which moments can be restored, in words. `limit` says why the latest ones may not be."""
    reaches = not limit and not (missing and missing[-1].end is None)
    which = "any moment" if reaches else "moments"
    since = f"{which} since {shown(taken[0].end)} can be restored {limit}".rstrip()
    if not missing:
        return since
    return f"{since}, but none {', and none '.join(map(in_words, missing))}"
