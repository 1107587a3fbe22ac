"""One look at which backup or check is due. The agent then starts it (`jobs.py`)."""

from __future__ import annotations

import os
import signal
import time
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field, fields, replace
from itertools import takewhile
from math import inf
from typing import Any

from pgstead.agent.backups.damaged_pages import was_repaired
from pgstead.agent.backups.disks import aside, remember_disks
from pgstead.agent.backups.due import (
    FailedBackup,
    Situation,
    backup_due,
    check_due,
    expiry_due,
    next_backup,
    next_check,
    was_restored,
)
from pgstead.agent.backups.listing import (
    GLANCE,
    INFO_SECONDS,
    ROUTINE,
    THOROUGH,
    read_note,
    write_note,
)
from pgstead.agent.backups.records import (
    adopt_records,
    is_clean,
    note_record,
    store_records,
    take_over_old_check,
)
from pgstead.agent.backups.server import Failure, Server
from pgstead.agent.backups.survey import Survey, survey
from pgstead.agent.backups.take import has_doubtful_base, record_failed_backup
from pgstead.agent.backups.time_of_day import TimeOfDay
from pgstead.agent.backups.timelines import Stanza, is_cut_off
from pgstead.agent.backups.turns import (
    CHECK_COPY,
    HUNG_CHECK,
    Peers,
    accept_turn,
    is_checking,
    is_leaders_turn,
    shared_facts,
)
from pgstead.agent.common.process import send_signal
from pgstead.agent.common.wal import timeline_of

_FORMER_NOTES = ("begun", "failed", "restored", "searched", "timelines", "verifying", "written")
"""What the shell script of earlier releases left, and nothing reads."""

_LISTING_SECONDS = 30
"""For the repository to list its backups. Nobody waits for a look, so a slow one has its time."""

_CHECKING = "restoring the newest backup as a test"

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

    `answers` is whether PostgreSQL does, and `pause` are the seconds until the next look. `shared`
    is for the other members (`turns.py`). `strays` is the highest timeline in the archive, if that
    is above this primary's; they are `recorded` once no restore follows them.
    """

    pause: float
    answers: bool = True
    said: str = ""
    verb: str = ""
    request: dict[str, Any] = field(default_factory=dict)
    shared: dict[str, Any] = field(default_factory=dict)
    strays: int = 0
    recorded: bool = True


def look_at_schedule(
    server: Server,
    *,
    running: Mapping[str, Any],
    ended: Mapping[str, Any],
    member: str = "",
    peers: Peers | None = None,
    records: Mapping[str, dict[str, Any]] | None = None,
) -> Look:
    """What is due on this `member` beside the jobs that are `running`, after those that `ended`.

    `records` are the newest results of its `peers`' checks.
    """
    server.touch("looked")
    server.forget(*_FORMER_NOTES)
    try:
        _follow_jobs(server, running, ended)
        adopt_records(server, records or {})
        look = _look_once(server, running, member, peers or {})
    except (Failure, OSError) as error:
        look = Look(server.pause, said=f"cannot tell what is due: {error}")
    if server.verify:
        checking = look.verb == "verify" or _is_checking(server, running)
        look.shared = shared_facts(server, checking=checking)
        is_idle = not (look.verb or checking or "tidy" in running)
        if is_idle and os.path.exists(aside(os.path.realpath(server.data), CHECK_COPY)):
            return replace(look, said="removing the copy of a check that was killed", verb="tidy")
    return look


def backups_state(
    server: Server, *, thorough: bool = False, seconds: float = INFO_SECONDS
) -> Survey:
    """How the backups are. Unless `thorough`, most of the archive is as it was listed before."""
    found = survey(server, THOROUGH if thorough else GLANCE, seconds)
    if found.stanza is None or not server.incremental:
        return found
    own = (line.number for line in found.listing.timelines if not line.stray)
    seen = _situation(server, found, found.stanza, max(own, default=1))
    kind, at = next_backup(seen)
    kind = "full" if has_doubtful_base(server, found.stanza) else kind
    check = next_check(seen) if server.verify else None
    upcoming = {"next_kind": kind, "next_backup": at, "next_check": check}
    return replace(found, upcoming=upcoming)


def _follow_jobs(server: Server, running: Mapping[str, Any], ended: Mapping[str, Any]) -> None:
    """Record what a job could not record itself: that it was killed, or that it hangs."""
    if (job := ended.get("backup")) and job["code"] != 0:
        is_done = (server.age("backed-up") or inf) < time.time() - job["began"]
        if not is_done and read_note(server, "failed.json").get("at", 0) < job["began"]:
            said = f"its process ended with exit code {job['code']}"
            record_failed_backup(server, job["request"]["kind"], said, job["began"])
    if (job := running.get("verify")) and _hangs(server, job):
        send_signal(job["pid"], signal.SIGKILL)
        if job["request"].get("last", True):
            said = f"the check made no progress for {HUNG_CHECK / 60:.0f} minutes"
            skipped = {"at": time.time(), "said": said, "label": "", "intact": False}
            note_record(server, "not-checked", skipped)


def _hangs(server: Server, check: Mapping[str, Any]) -> bool:
    return bool(min(time.time() - check["began"], server.age("watched") or inf) > HUNG_CHECK)


def _is_checking(server: Server, running: Mapping[str, Any]) -> bool:
    return ("verify" in running and not _hangs(server, running["verify"])) or is_checking(server)


def _look_once(server: Server, running: Mapping[str, Any], member: str, peers: Peers) -> Look:
    """The leader decides what is due. A standby only makes the checks that it is asked for."""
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
        return _due_on_leader(server, running, peers, timeline_of(own["segment"]))
    server.forget("summary.json", "turn.json")
    if server.age("unavailable") is None:  # any gap is now one that the leader sees
        server.forget("hole")
    if server.verify and "verify" not in running and accept_turn(server, member, peers):
        return Look(server.pause, said=_CHECKING, verb="verify", request={"last": False})
    return Look(server.pause)


def _due_on_leader(server: Server, running: Mapping[str, Any], peers: Peers, timeline: int) -> Look:
    began, checking = time.time(), bool(server.verify and _is_checking(server, running))
    found = survey(server, ROUTINE, _LISTING_SECONDS)
    if found.stanza and is_cut_off(found.stanza.taken, found.listing.timelines, timeline):
        server.touch("looked")
        found = survey(server, THOROUGH, _LISTING_SECONDS)  # files may have come back
    if found.stanza is None:
        raise Failure(found.error)
    if not found.stanza.archive:  # as on a new disk in the same place
        server.forget("ready")
    seen = _situation(server, found, found.stanza, timeline)
    # What this machine dropped is now a gap that every member sees, or another member had it.
    settled = found.listing.caught_up and seen.owed != "gap"
    if settled and (server.age("hole") or 0) > time.time() - began:
        server.forget("hole")
    look = _next_job(server, running, peers, seen, found.stanza, checking=checking)
    for line in found.listing.timelines:
        if line.number > timeline:
            look.strays, look.recorded = line.number, line.stray
    return look


def _next_job(
    server: Server,
    running: Mapping[str, Any],
    peers: Peers,
    seen: Situation,
    stanza: Stanza,
    *,
    checking: bool,
) -> Look:
    if "backup" in running or "expire" in running or stanza.busy:
        return Look(server.pause)
    store_records(server, stanza)
    if due := backup_due(seen):
        said, request = f"taking a backup: {due[0]} ({due[1]})", {"kind": due[0], "reason": due[1]}
        return Look(server.pause, said=said, verb="backup", request=request)
    if server.verify:
        if not check_due(seen):
            server.forget("turn.json")
        elif is_leaders_turn(server, peers, checking=checking) and "verify" not in running:
            write_note(server, "check-began.json", {"at": time.time()})
            return Look(server.pause, said=_CHECKING, verb="verify")
    if expiry_due(seen):
        return Look(server.pause, said="trying again to remove old backups", verb="expire")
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
    check_ok = not found.check or is_clean(found.check)
    return Situation(
        now=time.time(),
        taken=stanza.taken,
        full=server.full,
        incremental=server.incremental,
        verify=server.verify,
        owed=owed,
        repeats=len(list(takewhile(lambda one: one == owed, reasons))),
        failed=_failure_in(found.failed),
        checked=(found.not_checked or found.check).get("at", 0),
        check_ok=check_ok and found.not_checked.get("intact", True),
        check_began=read_note(server, "check-began.json").get("at", 0),
        failed_expiry=_failure_in(found.expiry),
        time_of_day=None if server.at is None else TimeOfDay(server.at, server.zone),
    )


def _failure_in(record: Mapping[str, Any]) -> FailedBackup | None:
    return FailedBackup(*(record[one.name] for one in fields(FailedBackup))) if record else None
