"""One look at which backup or check is due. The agent then starts it (`jobs.py`)."""

from __future__ import annotations

import os
import signal
import time
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field, fields
from itertools import takewhile
from typing import Any

from pgstead.agent.backups.damaged_pages import was_repaired
from pgstead.agent.backups.disks import remember_disks
from pgstead.agent.backups.due import FailedBackup, Situation, backup_due, check_due, was_restored
from pgstead.agent.backups.listing import ROUTINE, THOROUGH, read_note, write_note
from pgstead.agent.backups.records import is_clean, note_record, store_records, take_over_old_check
from pgstead.agent.backups.server import Failure, Server
from pgstead.agent.backups.survey import Survey, survey
from pgstead.agent.backups.take import record_failed_backup
from pgstead.agent.backups.timelines import Stanza, is_cut_off
from pgstead.agent.common.wal import timeline_of

_FORMER_NOTES = ("begun", "failed", "restored", "searched", "timelines", "verifying", "written")
"""What the shell script of earlier releases left, and nothing reads."""

_LONGEST_CHECK = 24 * 3600.0
"""Seconds after which a check is ended and has failed, unless `verify` is longer."""

_CLEANING_UP = 120
"""Seconds for which such a check may clean up before it is killed."""

_NUDGE = """
SET synchronous_commit = local;
SELECT pg_logical_emit_message(true, 'pgstead', '')
WHERE pg_current_wal_insert_lsn() - pg_current_wal_lsn() = 40
  AND EXISTS (SELECT FROM pg_stat_replication WHERE backend_start > now() - interval '2 min')"""
"""A member that was rewound right after a switch of segments is `starting` until one more record
comes, which an idle leader never writes. 40 bytes are the header of a segment without a record."""


@dataclass
class Look:
    """The `verb` and `request` of the job to start, if any, and what is `said` in the log.

    `answers` is whether PostgreSQL does, and `pause` are the seconds until the next look.
    """

    pause: float
    answers: bool = True
    said: str = ""
    verb: str = ""
    request: dict[str, str] = field(default_factory=dict)


def look_at_schedule(
    server: Server, *, running: Mapping[str, Any], ended: Mapping[str, Any]
) -> Look:
    """What is due beside the jobs that are `running`, after those that have `ended`."""
    server.touch("looked")
    server.forget(*_FORMER_NOTES)
    try:
        _follow_jobs(server, running, ended)
        return _look_once(server, running)
    except (Failure, OSError) as error:
        return Look(server.pause, said=f"cannot tell what is due: {error}")


def _follow_jobs(server: Server, running: Mapping[str, Any], ended: Mapping[str, Any]) -> None:
    """Record what a job could not record itself: that it was killed, or that it hangs."""
    job = ended.get("backup")
    if job and job["code"] != 0 and read_note(server, "failed.json").get("at", 0) < job["began"]:
        said = f"its process ended with exit code {job['code']}"
        record_failed_backup(server, job["request"]["kind"], said, job["began"])
    longest = max(_LONGEST_CHECK, server.verify)
    if (job := running.get("verify")) and (late := time.time() - job["began"] - longest) > 0:
        os.kill(job["pid"], signal.SIGKILL if late > _CLEANING_UP else signal.SIGTERM)
        said = f"the check did not end within {longest / 3600:.0f} hours"
        note_record(server, "check", {"at": time.time(), "ok": False, "said": said})


def _look_once(server: Server, running: Mapping[str, Any]) -> Look:
    """Only on the leader is anything due."""
    if not os.path.exists(f"{server.data}/postmaster.pid"):
        return Look(server.pause, answers=False)
    query = (
        "SELECT EXISTS (SELECT FROM pg_stat_wal_receiver) AS streams, CASE WHEN NOT"
        " pg_is_in_recovery() THEN pg_walfile_name(pg_current_wal_lsn()) END AS segment"
    )
    try:
        (own,) = server.rows(query, seconds=20)
    except Failure:
        return Look(server.pause, answers=False)
    remember_disks(server)
    take_over_old_check(server)
    if own["streams"] or own["segment"]:
        server.forget("copying")
    if own["segment"]:
        with suppress(Failure):
            server.sql(_NUDGE, seconds=20)
        return _due_on_leader(server, running, timeline_of(own["segment"]))
    server.forget("summary.json")
    return Look(server.pause)


def _due_on_leader(server: Server, running: Mapping[str, Any], timeline: int) -> Look:
    began = time.time()
    found = survey(server, ROUTINE)
    if found.stanza and is_cut_off(found.stanza.taken, found.listing.timelines, timeline):
        server.touch("looked")
        found = survey(server, THOROUGH)  # before a full backup: files may have come back
    if found.stanza is None:
        raise Failure(found.error)
    seen = _situation(server, found, found.stanza, timeline)
    # What this machine dropped is now a gap that every member sees, or another member had it.
    settled = found.listing.caught_up and seen.owed != "gap"
    if settled and (server.age("hole") or 0) > time.time() - began:
        server.forget("hole")
    if "backup" in running or found.stanza.busy:
        return Look(server.pause)
    store_records(server, found.stanza)
    if due := backup_due(seen):
        said, request = f"taking a backup: {due[0]} ({due[1]})", {"kind": due[0], "reason": due[1]}
        return Look(server.pause, said=said, verb="backup", request=request)
    if "verify" not in running and check_due(seen):
        write_note(server, "check-began.json", {"at": time.time()})
        return Look(server.pause, said="restoring the newest backup as a test", verb="verify")
    return Look(server.pause)


def _situation(server: Server, found: Survey, stanza: Stanza, timeline: int) -> Situation:
    lines = [one for one in found.listing.timelines if one.number <= timeline]
    owed = ""
    if is_cut_off(stanza.taken, lines, timeline):
        owed = "gap"
    elif stanza.taken and was_restored(stanza.taken[-1], lines):
        owed = "restore"
    elif was_repaired(server, found.damaged):
        owed = "repair"
    reasons = (stanza.annotations[one.label].get("pgstead-reason") for one in stanza.taken[::-1])
    failed = {one.name: found.failed[one.name] for one in fields(FailedBackup) if found.failed}
    return Situation(
        now=time.time(),
        taken=stanza.taken,
        full=server.full,
        incremental=server.incremental,
        verify=server.verify,
        owed=owed,
        repeats=len(list(takewhile(lambda one: one == owed, reasons))),
        failed=FailedBackup(**failed) if failed else None,
        checked=found.check.get("at", 0),
        check_ok=not found.check or is_clean(found.check),
        check_began=read_note(server, "check-began.json").get("at", 0),
    )
