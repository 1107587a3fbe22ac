"""Chooses the backup and the timeline for a point-in-time recovery. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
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
    timeline_at,
)
from pgstead.errors import Refused, SpecError
from pgstead.spec.nearest import did_you_mean

__all__ = [
    "Archived",
    "Choice",
    "Hole",
    "TakenBackup",
    "Timeline",
    "check_label",
    "choose",
    "holes",
    "in_words",
    "shown",
    "timelines_of",
    "window",
]

REPLAYED = 32 * 2**20
"""Bytes of WAL that a recovery fetches and replays in a second, as a rule of thumb."""

RESTARTS = 15.0
"""Seconds to stop the servers and to start them again."""

LISTED = 10
"""So many labels of backups are named in an error."""

WHAT_CAN = "`pgstead backups` shows what can be restored"


@dataclass(frozen=True, slots=True)
class Choice:
    """What to restore, and the timeline to follow from there; `latest` is the cluster's own.

    `number` is that timeline's. At most `wal` bytes are replayed, and all takes about `seconds`.
    `older` are the other backups that lead there, the newest first. `left` is where the timeline
    left each of its ancestors.
    """

    backup: TakenBackup
    timeline: str
    number: int
    wal: int
    seconds: float
    older: tuple[TakenBackup, ...] = ()
    left: Mapping[int, int] = field(default_factory=dict)


def choose(
    taken: Sequence[TakenBackup],
    timelines: Iterable[Timeline],
    moment: float,
    label: str | None = None,
    limit: float = inf,
) -> Choice:
    """The newest backup before that moment, or the one of that `label`, and its timeline.

    That is the one that was written to then. The backup must end at or before the position `limit`.
    After a recovery, the time between its target and itself exists twice: what was confirmed to
    clients then is on the timeline that it left. Raises `Refused` where no backup is old enough, or
    WAL is missing.
    """
    known = known_timelines(taken, timelines)
    line = timeline_at(known, moment)
    usable = [
        one for one in taken if leads_to(one, line) and one.end <= moment and one.position <= limit
    ]
    if not usable:
        raise Refused(
            f"there is no backup from before {shown(moment)} that leads there",
            hint=f"{WHAT_CAN}, and with --all the backups of earlier clusters",
        )
    for hole in holes(taken, known):
        if _is_in(hole, moment):
            raise Refused(
                f"nothing {in_words(hole)} can be restored: there is a gap in the WAL archive",
                hint=WHAT_CAN,
            )
    best, *others = sorted(usable, key=lambda one: (one.end, one.position), reverse=True)
    older = [one for one in others if not any(_is_in(hole, moment) for hole in holes([one], known))]
    if label is not None:
        best, older = _named(label, taken, [best, *older], line, moment), []
    # PostgreSQL finds a timeline by its history file, and the backup's own may have none.
    name = "current" if line.number == best.timeline else str(line.number)
    archived = (*line.left.values(), *(row.end for row in line.archived), best.position)
    later = (one.position for one in taken if leads_to(one, line) and one.end > moment)
    wal = max(0, min(later, default=max(archived)) - (best.first or best.position))
    # Files come back about as fast as they were saved, by the full backup and those after it.
    full = max((one.end for one in taken if one.kind == "full" and one.end <= best.end), default=0)
    copying = sum(one.end - one.begin for one in taken if full <= one.end <= best.end)
    seconds = copying + wal / REPLAYED + RESTARTS
    timeline = "latest" if line is known[-1] else name
    return Choice(best, timeline, line.number, wal, seconds, tuple(older), line.left)


def _is_in(hole: Hole, moment: float) -> bool:
    return hole.begin <= moment < (hole.end or inf)


def check_label(label: str, taken: Sequence[TakenBackup]) -> None:
    """Raise `SpecError` unless a backup has that label."""
    labels = [one.label for one in taken]
    if label not in labels:
        more = f"{len(labels) - LISTED} older ones, " if len(labels) > LISTED else ""
        raise SpecError(
            f"there is no backup {label!r}{did_you_mean(label, labels)}",
            hint=f"there are {more}{', '.join(labels[-LISTED:])}; see `pgstead backups`",
        )


def _named(
    label: str,
    taken: Sequence[TakenBackup],
    usable: Sequence[TakenBackup],
    line: Timeline,
    moment: float,
) -> TakenBackup:
    check_label(label, taken)
    named = next(one for one in taken if one.label == label)
    if named in usable:
        return named
    if not leads_to(named, line):
        why = f"it is from timeline {named.timeline}, after timeline {line.number} had left that"
    elif named.end > usable[0].end or named.position > usable[0].position:
        why = f"it ended later, at {shown(named.end)}"
    else:
        why = "there is a gap in the WAL archive after it"
    raise Refused(
        f"backup {label} does not lead to {shown(moment)}: {why}",
        hint=f"these do: {', '.join(one.label for one in usable[:LISTED])}",
    )


def timelines_of(answer: Iterable[Mapping[str, Any]]) -> tuple[Timeline, ...]:
    """The timelines that a machine has sent as JSON."""
    return tuple(
        Timeline(
            one["number"],
            one["since"],
            {int(number): at for number, at in one["left"].items()},
            one["abandons"],
            tuple(Archived(**row) for row in one["archived"]),
            one.get("stray", False),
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
