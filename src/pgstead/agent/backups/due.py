"""Decides which backup is due, whether a check is, and whose turn that is. Pure."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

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
    # Should a backup not end its reason, the next ones come less and less often.
    pause = min(_doubled(60, seen.repeats), seen.incremental) if seen.repeats else 0
    since = seen.now - max((one.end for one in seen.taken), default=0)
    owed = seen.owed if since >= pause else ""
    if owed == "gap":
        return "full", owed
    if seen.now - _last_full(seen) >= seen.full:
        return "full", owed or "schedule"
    if seen.failed:
        return seen.failed.kind, owed or "retry"
    if owed or since >= seen.incremental:
        return "incr", owed or "schedule"
    return None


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
    if seen.checked < seen.check_began > seen.now - min(_HOUR, seen.verify):
        return False  # the last try gave no result
    if seen.check_ok:
        return seen.now - seen.checked >= seen.verify
    return seen.now - seen.checked >= min(_DAY, seen.verify) or _last_full(seen) > seen.checked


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


def _last_full(seen: Situation) -> float:
    return max((one.end for one in seen.taken if one.kind == "full"), default=float("-inf"))


def _doubled(first: float, count: int) -> float:
    return first * (1 << min(count - 1, 20))
