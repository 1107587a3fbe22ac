"""How the backups are: one answer for `status`, `backups`, the schedule and the exporter."""

from __future__ import annotations

import json
import os
import time
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Any

from pgstead.agent.backups.damaged_pages import DamagedFile, damaged_files
from pgstead.agent.backups.listing import (
    INFO_SECONDS,
    Effort,
    Listing,
    list_archive,
    read_note,
    read_stanza,
    runs_as_leader,
    waiting_files,
    write_note,
)
from pgstead.agent.backups.records import is_clean, last_checks, last_record
from pgstead.agent.backups.server import Failure, Server
from pgstead.agent.backups.timelines import Hole, Stanza, holes
from pgstead.agent.common.files import read_text


@dataclass(frozen=True)
class Survey:
    """What is known. If the repository cannot be read, `error` says why, and `stanza` is None.

    `dropped` tells that this machine dropped WAL. `check`, `not_checked`, `failed` and `expiry` are
    records, the last two of failures. `schedule_idle` are the seconds since the schedule last
    looked, `backup_idle` those since a running backup last made progress. `refusal` is why the
    repository did not take WAL last. It was `emptied` if it had backups, and has none. `upcoming`
    is what the schedule does next, and only `schedule.backups_state` tells it.
    """

    waiting: int
    waiting_seconds: int
    dropped: bool
    schedule_idle: int
    backup_idle: int
    check: dict[str, Any] = field(default_factory=dict)
    failed: dict[str, Any] = field(default_factory=dict)
    error: str = ""
    stanza: Stanza | None = None
    listing: Listing = field(default_factory=Listing)
    holes: tuple[Hole, ...] = ()
    damaged: tuple[DamagedFile, ...] = ()
    not_checked: dict[str, Any] = field(default_factory=dict)
    expiry: dict[str, Any] = field(default_factory=dict)
    refusal: str = ""
    emptied: bool = False
    upcoming: dict[str, Any] | None = None


def survey(server: Server, effort: Effort, seconds: float = INFO_SECONDS) -> Survey:
    """Look at the repository and at this machine, and note the result for the exporter.

    The repository has so many `seconds` for its first answer.
    """
    waiting = waiting_files(server).values()
    found = Survey(
        waiting=len(waiting),
        waiting_seconds=max(0, int(time.time() - min(waiting, default=time.time()))),
        dropped=server.age("hole") is not None,
        schedule_idle=_schedule_idle(server),
        backup_idle=_backup_idle(server),
        refusal=(read_text(server.note("refusal")) or "").strip() if waiting else "",
    )
    try:
        stanza = read_stanza(server, seconds)
        listing = list_archive(server, stanza, effort)
    except Failure as error:
        found = replace(found, error=error.message)
    else:
        found = replace(
            found,
            schedule_idle=0
            if stanza.busy and server.age("looked") is None
            else found.schedule_idle,
            stanza=stanza,
            emptied=_was_emptied(server, stanza),
            listing=listing,
            holes=holes(stanza.taken, listing.timelines),
            damaged=damaged_files(server, stanza),
        )
    check, not_checked = last_checks(server, found.stanza)
    expiry = last_record(server, found.stanza, "expiry")
    found = replace(
        found,
        check=check,
        not_checked=not_checked,
        expiry=expiry if expiry.get("said") else {},
        failed=last_record(server, found.stanza, "failed"),
    )
    if found.stanza and runs_as_leader(server):
        write_note(server, "summary.json", _summary(found, found.stanza))
    return found


def _was_emptied(server: Server, stanza: Stanza) -> bool:
    had_backups = bool(read_note(server, "had-backups.json"))
    if stanza.taken and not had_backups:
        write_note(server, "had-backups.json", {})
    return had_backups and not stanza.taken


def _summary(found: Survey, stanza: Stanza) -> dict[str, Any]:
    return {
        "check": {"at": found.check["at"], "ok": is_clean(found.check)} if found.check else {},
        "not_checked": bool(found.not_checked),
        "failed": bool(found.failed),
        "expiry_failed": bool(found.expiry),
        "gap": bool(found.holes) and found.holes[-1].end is None,
        "damaged": bool(stanza.taken) and stanza.taken[-1].damaged,
        "newest": max((one.end for one in stanza.taken), default=None),
    }


def _schedule_idle(server: Server) -> int:
    """A schedule that has never looked counts from when its settings came.

    Without those, the shell script of an earlier release runs it, which leaves no sign.
    """
    if not runs_as_leader(server):
        return 0
    age = server.age("looked")
    if age is None and server.incremental:
        with suppress(OSError):
            age = time.time() - os.stat(server.script).st_mtime
    return max(0, int(age or 0))


def _backup_idle(server: Server) -> int:
    with suppress(ValueError):
        pid = json.loads(read_text(server.note("backing-up")) or "")
        if "backup" in (read_text(f"/proc/{pid}/cmdline") or ""):
            return max(0, int(server.age("backing-up") or 0))
    return 0
