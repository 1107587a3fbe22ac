"""What a restore is to do: from which backup, along which timeline, and where it stops."""

from __future__ import annotations

import time
from dataclasses import dataclass
from datetime import UTC, datetime

from pgstead.clusters.backups.calls import follow
from pgstead.clusters.backups.catalog import LONGEST, archived_timelines, call, taken_backups
from pgstead.clusters.backups.timelines import choose, shown
from pgstead.clusters.servers import Servers, leading
from pgstead.errors import NotReady, Refused, SpecError
from pgstead.machine import path
from pgstead.modules.backups.pgbackrest import NOTES
from pgstead.operations.backups.take import only_target, points
from pgstead.operations.session import Session
from pgstead.platforms.base import stamp
from pgstead.spec.nearest import suggestion
from pgstead.waiting import waiting_for

FLUSHED = 200.0
"""Seconds for the last WAL to be archived; after failures PostgreSQL tries again once a minute.
The script itself gives up before."""


@dataclass(frozen=True, slots=True)
class Wanted:
    """What to go back to: a moment (seconds since 1970), a restore point, else the end of all."""

    moment: float | None = None
    point: str | None = None
    target: str | None = None
    overwrite: bool = False
    """Whether the data that is there may go: then no room is needed for another copy."""


@dataclass(frozen=True, slots=True)
class Restoring:
    """A restore that is planned, or under way.

    `backup` is the label of the one that it begins with, `machine` whose data it is restored to,
    and `keep` the end of the name under which its former data stays; empty where it is
    overwritten. `recovered` tells that the data is there, and only the others have to follow.
    Where another cluster's data comes here, `system` is its identifier; if it is another stack's,
    `origin` is that stack's file and the target's name there. `folder` is where its backups were
    found, if they have to be brought here first. For the user: `timeline_number`, the most `wal`
    to replay, about how many `seconds` it takes, and `point_made`, the time of the restore point.

    `lsn` is the position of the last WAL record to replay, where that is known beforehand. `older`
    are the labels of older backups that also lead to the goal with unbroken WAL, the newest first.
    """

    target: str
    machine: str
    backup: str
    backup_end: float
    size: int
    timeline: str
    moment: float | None
    point: str | None
    keep: str
    recovered: bool = False
    system: str | None = None
    origin: tuple[str, str] | None = None
    folder: str | None = None
    timeline_number: int = 0
    wal: int = 0
    seconds: float = 0.0
    point_made: float | None = None
    lsn: str | None = None
    older: tuple[str, ...] = ()

    def __post_init__(self) -> None:
        """Turn the lists of a plan that was read from JSON into tuples."""
        object.__setattr__(self, "older", tuple(self.older))

    @property
    def goal(self) -> str:
        """What it goes back to, in words."""
        if self.point is not None:
            return f"the restore point {self.point}"
        return "the end of the archive" if self.moment is None else shown(self.moment)


def make_plan(session: Session, wanted: Wanted, before: Restoring | None = None) -> Restoring:
    """What to restore, from which backup. Raises `SpecError` and `Refused`; changes nothing.

    `before` is what an interrupted restore was about to do.
    """
    now = time.time()
    target = only_target(session, wanted.target or (before.target if before else None))
    if wanted.moment is not None and wanted.moment > now:
        raise SpecError(f"{shown(wanted.moment)} is in the future")
    machine = before.machine if before else source(target)
    other = {"stanza_of": before.system} if before and before.system else {}
    if other and session.platform.reach(machine).read(f"{NOTES}/source.conf"):
        other["conf"] = path(f"{NOTES}/source.conf")
    taken = taken_backups(session, machine, other)
    if not taken:
        raise Refused(f"{target.name} has no backup yet", hint="`pgstead backup` takes one")
    moment = now if wanted.moment is None else wanted.moment
    known = None
    if wanted.point is not None:
        known = points(session).get(f"{target.name}/{wanted.point}")
        if known is None and before is None:
            known = _sought(session, target, machine, wanted)
        moment = taken[0].end if known is None else known  # it may be anywhere after that
    choice = choose(taken, archived_timelines(session, machine, other), moment)
    backup = choice.backup
    if before is None and not wanted.overwrite:
        _check_room(session, machine)
    return Restoring(
        target=target.name,
        machine=machine,
        backup=backup.label,
        backup_end=backup.end,
        size=backup.size,
        timeline=choice.timeline,
        moment=wanted.moment,
        point=wanted.point,
        keep=before.keep if before else "" if wanted.overwrite else stamp(),
        system=before.system if before else None,
        origin=before.origin if before else None,
        timeline_number=choice.number,
        wal=choice.wal,
        seconds=choice.seconds,
        point_made=known,
    )


def _sought(session: Session, target: Servers, machine: str, wanted: Wanted) -> float:
    """When a restore point was made that is not noted here. Raises `Refused` if there is none."""
    own = (name for name in points(session) if name.startswith(f"{target.name}/"))
    like = suggestion(wanted.point or "", (name.partition("/")[2] for name in own))
    flush(session, target, wanted)
    what = f"the restore point {wanted.point} to be found in the archive"
    with waiting_for(what, LONGEST) as shown:
        shown.reason = f"it was not made by pgstead here{like}"
        found = call(session, machine, "seek", wanted.point or "", seconds=LONGEST).strip()
    if not found:
        raise Refused(
            f"{target.name} has no restore point {wanted.point}{like}",
            hint="nothing was stopped; --to TIME goes back to any moment",
        )
    return float(found)


def _check_room(session: Session, machine: str) -> None:
    try:
        call(session, machine, "room")
    except NotReady as error:
        hint = "free disk space, or give --overwrite, which deletes the current data"
        raise Refused(error.message, hint=hint) from None


def source(target: Servers) -> str:
    """The machine to restore to: the leader's, whose data is the newest, if there is one."""
    try:
        return leading(target)
    except NotReady:
        return target.machines[0]


def flush(session: Session, target: Servers, planned: Restoring | Wanted) -> None:
    """As far as a server still takes writes: the last minutes may be what is wanted.

    Raises `NotReady` where all is wanted and the archive does not get it: the restored server would
    lack rows without a word. Raises `Refused` for a moment that the archive does not reach.
    """
    flushed = _flushed(session, target, planned)
    if isinstance(planned, Restoring) and not (flushed and planned.timeline == "latest"):
        _check_reached(session, planned)


def _flushed(session: Session, target: Servers, planned: Restoring | Wanted) -> bool:
    try:
        machine = leading(target)
    except NotReady:  # nobody writes
        return False
    try:
        return bool(follow(session, machine, "flush", what="the last WAL to be archived"))
    except NotReady as error:
        if planned.moment is None and planned.point is None:
            raise NotReady(
                f"the last writes cannot be archived, so nothing was stopped: {error.message}",
                hint="`pgstead backups` shows what waits; run the command again once it is done",
            ) from error
    return False


def _check_reached(session: Session, planned: Restoring) -> None:
    """PostgreSQL knows that it has reached a moment only by a commit that comes after it."""
    if planned.moment is None or session.restoring.exists():  # the servers are stopped already
        return
    try:
        last = float(call(session, planned.machine, "committed", str(planned.timeline_number)))
    except (NotReady, ValueError):  # the recovery will tell
        return
    if 0 < last <= planned.moment:
        raise Refused(
            f"{planned.goal} is after the last archived commit of timeline"
            f" {planned.timeline_number}, which is from {shown(last)}",
            hint="nothing was stopped; give an earlier time, or --latest",
        )


def options(planned: Restoring) -> tuple[str, ...]:
    """What pgBackRest's restore is told: with which backup to begin, and where to stop."""
    goal = ["--type=default"]
    if planned.lsn is not None:
        goal = ["--type=lsn", f"--target={planned.lsn}", "--target-action=promote"]
    elif planned.point is not None:
        goal = ["--type=name", f"--target={planned.point}", "--target-action=promote"]
    elif planned.moment is not None:
        at = datetime.fromtimestamp(planned.moment, UTC).strftime("%Y-%m-%d %H:%M:%S.%f+00")
        goal = ["--type=time", f"--target={at}", "--target-action=promote"]
    return (f"--set={planned.backup}", f"--target-timeline={planned.timeline}", *goal)
