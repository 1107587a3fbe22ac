"""Decides which backup is due, whether a check is, and whose turn that is. Pure."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from math import inf

from pgstead.agent.backups.time_of_day import WINDOW, TimeOfDay
from pgstead.agent.backups.timelines import TakenBackup, Timeline

_HOUR, _DAY = 3600.0, 24 * 3600.0

OWED = ("gap", "restore", "repair")
"""Reasons for a backup ahead of its time."""


@dataclass(frozen=True)
class FailedBackup:
    """A backup of that `kind`, or an `expiry`, that failed after `took` seconds.

    It is the last of `count` in a row.
    """

    at: float
    said: str
    kind: str = "incr"
    took: float = 0.0
    count: int = 1


@dataclass(frozen=True)
class Situation:
    """What the schedule sees. `full`, `incremental` and `verify` are the stack file's, in seconds.

    `owed` is the first of `OWED` that holds, and `repeats` counts the last backups in a row that
    were taken for that reason. `checked` is the time of the last check's result, `check_began` that
    of the last try. 0 is never. Unless `check_ok`, that result leaves the backup in doubt.
    Without a `time_of_day`, each period counts from the end of the last backup or check.
    """

    now: float
    taken: Sequence[TakenBackup]
    full: float
    incremental: float
    verify: float = 0
    owed: str = ""
    repeats: int = 0
    failed: FailedBackup | None = None
    checked: float = 0
    check_ok: bool = True
    check_began: float = 0
    failed_expiry: FailedBackup | None = None
    time_of_day: TimeOfDay | None = None


@dataclass(frozen=True)
class Turn:
    """The standby that the leader has `asked` for a check at that time; no `member` is the leader.

    It was last `seen` at work then. Those that have `passed` gave no result.
    """

    member: str = ""
    asked: float = 0
    seen: float = 0
    passed: Sequence[str] = ()


def backup_due(seen: Situation) -> tuple[str, str] | None:
    """The kind of backup to take now and the reason, if any."""
    if seen.failed and seen.now < seen.failed.at + retry_pause(seen.failed):
        return None
    owed = seen.owed if seen.now >= _owed_at(seen) else ""
    if owed == "gap":
        return "full", owed
    if seen.now >= _full_at(seen):
        return "full", owed or "schedule"
    if seen.failed:
        # A full backup that is about to be due anyway waits for its time of day.
        waits = seen.time_of_day and _DAY <= seen.full <= seen.now - _last_full(seen) + _DAY
        return "incr" if waits else seen.failed.kind, owed or "retry"
    if owed or seen.now >= _incremental_at(seen):
        return "incr", owed or "schedule"
    return None


def next_backup(seen: Situation) -> tuple[str, float]:
    """The kind of the next backup, and when it is due: `now`, if it is already."""
    at = min(_full_at(seen), _incremental_at(seen), _owed_at(seen))
    at = max(seen.now, seen.failed.at + retry_pause(seen.failed) if seen.failed else at)
    kind, _ = backup_due(replace(seen, now=at)) or ("incr", "")
    return kind, at


def _owed_at(seen: Situation) -> float:
    """Should a backup not end its reason, the next ones come less and less often."""
    pause = min(_doubled(60, seen.repeats), seen.incremental) if seen.repeats else 0
    return _last_backup(seen) + pause if seen.owed else inf


def _full_at(seen: Situation) -> float:
    return _due_at(seen, _last_full(seen), seen.full, patience=_DAY)


def _incremental_at(seen: Situation) -> float:
    """One also stands in for a full backup that has missed its window."""
    return _due_at(seen, _last_backup(seen), min(seen.incremental, seen.full), patience=0)


def _due_at(seen: Situation, last: float, period: float, *, patience: float) -> float:
    """When work is due that ended `last`.

    It is due in its window. If it misses that, it waits `patience` seconds for another one, and
    then takes any hour. A period below a day runs its course, and begins anew with each window.
    """
    if seen.time_of_day is None:
        return last + period
    days = int(period // _DAY)
    latest = last + period + (WINDOW + patience if days else 0)
    if seen.now >= latest:
        return latest
    return min(latest, seen.time_of_day.next_window(last, max(days, 1), seen.now))


def retry_pause(failed: FailedBackup) -> float:
    """Seconds until the next try. They double, until tries take a tenth of the time."""
    return min(_doubled(30, failed.count), max(120, 10 * failed.took), 6 * _HOUR)


def expiry_due(seen: Situation) -> bool:
    """Whether to try a failed expiry again. Otherwise each backup is followed by one."""
    failed = seen.failed_expiry
    return failed is not None and seen.now >= failed.at + retry_pause(failed)


def check_due(seen: Situation) -> bool:
    """Whether to restore the newest backup now, as a test."""
    if not seen.verify or not seen.taken or seen.owed in ("gap", "restore") or backup_due(seen):
        return False
    return seen.now >= next_check(seen)


def next_check(seen: Situation) -> float:
    """When the next check is due: `now`, if it is already. It waits for a backup that is due."""
    earliest = seen.now
    if seen.checked < seen.check_began:  # the last try gave no result
        earliest = max(earliest, seen.check_began + min(_HOUR, seen.verify))
    if not seen.check_ok and _last_full(seen) > seen.checked:
        return earliest
    period = seen.verify if seen.check_ok else min(_DAY, seen.verify)
    return max(earliest, _due_at(replace(seen, now=earliest), seen.checked, period, patience=_DAY))


def next_turn(
    turn: Turn, standbys: Sequence[str], answered: float | None, now: float, patience: float
) -> Turn:
    """Whose turn it is while a check is due and none runs.

    `answered` is when the last request was made that the standby of this `turn` has taken up.
    """
    if turn.member and answered != turn.asked and now - turn.seen < patience:
        return turn
    passed = [*turn.passed, turn.member]
    return next((Turn(name, now, now, passed) for name in standbys if name not in passed), Turn())


def was_restored(newest: TakenBackup, timelines: Sequence[Timeline]) -> bool:
    """Whether a recovery began one of these timelines after that backup."""
    return any(one.abandons and one.number > newest.timeline for one in timelines)


def _last_backup(seen: Situation) -> float:
    return max((one.end for one in seen.taken), default=0)


def _last_full(seen: Situation) -> float:
    return max((one.end for one in seen.taken if one.kind == "full"), default=-inf)


def _doubled(first: float, count: int) -> float:
    return first * (1 << min(count - 1, 20))
