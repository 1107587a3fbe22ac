"""The service that starts the backups and checks that are due.

Each runs as a process of its own, so that none holds up the other or the next look.
"""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
import time
from contextlib import suppress
from dataclasses import dataclass, field, fields
from itertools import takewhile
from typing import Any

from pgstead.agent.backups.damaged_pages import was_repaired
from pgstead.agent.backups.disks import remember_disks
from pgstead.agent.backups.due import FailedBackup, Situation, backup_due, check_due, was_restored
from pgstead.agent.backups.listing import ROUTINE, THOROUGH, read_note, write_note
from pgstead.agent.backups.records import is_clean, note_record, store_records, take_over_old_check
from pgstead.agent.backups.server import Ended, Failure, Server
from pgstead.agent.backups.survey import Survey, survey
from pgstead.agent.backups.take import record_failed_backup
from pgstead.agent.backups.timelines import Stanza, is_cut_off

_FORMER_NOTES = ("begun", "failed", "restored", "searched", "timelines", "verifying", "written")
"""What the shell script of earlier releases left, and nothing reads."""

_HANDED_ON = "PGSTEAD_BACKUP_JOBS"
"""The variable in which the schedule tells a new version of itself what is running."""

_STARTING = 5
"""Seconds that this program may take to start."""

_LONGEST_CHECK = 24 * 3600.0
"""Seconds after which a check is ended and has failed, unless `verify` is longer."""

_NUDGE = """
SET synchronous_commit = local;
SELECT pg_logical_emit_message(true, 'pgstead', '')
WHERE pg_current_wal_insert_lsn() - pg_current_wal_lsn() = 40
  AND EXISTS (SELECT FROM pg_stat_replication WHERE backend_start > now() - interval '2 min')"""
"""A member that was rewound right after a switch of segments is `starting` until one more record
comes, which an idle leader never writes. 40 bytes are the header of a segment without a record."""


@dataclass
class _Jobs:
    """The schedule's children by verb: the `pid` of each, when it `began`, and its request."""

    running: dict[str, dict[str, Any]]
    # subprocess would reap a child whose object is gone, and its exit code would be lost.
    started: dict[str, subprocess.Popen[bytes]] = field(default_factory=dict)

    def start(self, verb: str, **request: str) -> None:
        words = [sys.executable, "-IS", *sys.argv[:2], verb, json.dumps(request)]
        words = ["nice", "-n", "19", *words] if verb == "verify" else words
        began = time.time()
        process = subprocess.Popen(words, stdout=subprocess.DEVNULL)
        self.started[verb] = process
        self.running[verb] = {"pid": process.pid, "began": began, **request}

    def ended(self) -> dict[str, dict[str, Any]]:
        """Those that have ended since the last call, each with its exit `code`."""
        found = {}
        for verb, job in list(self.running.items()):
            try:
                pid, status = os.waitpid(job["pid"], os.WNOHANG)
            except ChildProcessError:  # the shell reaped it, on the way to a new version
                pid, status = job["pid"], 0
            if pid:
                found[verb] = {**self.running.pop(verb), "code": os.waitstatus_to_exitcode(status)}
        return found

    def stop(self) -> None:
        self.ended()
        for job in self.running.values():
            os.kill(job["pid"], signal.SIGTERM)
        until = time.monotonic() + 15
        while self.running and time.monotonic() < until:
            time.sleep(0.1)
            self.ended()


def run_schedule(server: Server) -> None:
    """Look at what is due, again and again. A new program or new settings take over in place."""
    jobs = _Jobs(json.loads(os.environ.pop(_HANDED_ON, "{}")))
    installed = _installed(server)
    # A file that has only just changed may have done so after it was read.
    unsure = 0 <= time.time() - max(installed) < _STARTING
    server.forget(*_FORMER_NOTES)
    try:
        while _installed(server) == installed:
            server.touch("looked")
            pause: float = server.pause
            try:
                _follow_jobs(server, jobs)
                if not _look_once(server, jobs):
                    pause = min(pause, 1)
            except (Failure, OSError) as error:
                _log_line(f"cannot tell what is due: {error}")
            time.sleep(pause)
            if unsure and time.time() - max(installed) >= _STARTING:
                break
        handed_on = {**os.environ, _HANDED_ON: json.dumps(jobs.running)}
        os.execve("/bin/sh", ["/bin/sh", server.script, "schedule"], handed_on)  # noqa: S606
    except Ended:
        pass
    finally:
        jobs.stop()


def _installed(server: Server) -> list[float]:
    return [os.stat(one).st_ctime for one in (server.script, *sys.argv[:2])]


def _log_line(words: str) -> None:
    with suppress(OSError):  # the log's disk may be full
        print(time.strftime("%Y-%m-%d %H:%M:%S"), words, flush=True)


def _follow_jobs(server: Server, jobs: _Jobs) -> None:
    """Record what a job could not record itself: that it was killed, or that it hangs."""
    for verb, job in jobs.ended().items():
        _log_line(f"{verb} ended with exit code {job['code']}")
        noted = read_note(server, "failed.json").get("at", 0)
        if verb == "backup" and job["code"] != 0 and noted < job["began"]:
            said = f"its process ended with exit code {job['code']}"
            record_failed_backup(server, job["kind"], said, job["began"])
    longest = max(_LONGEST_CHECK, server.verify)
    if (job := jobs.running.get("verify", {})) and time.time() > job["began"] + longest:
        os.kill(job["pid"], signal.SIGKILL if job.get("told") else signal.SIGTERM)
        job["told"] = True
        said = f"the check did not end within {longest / 3600:.0f} hours"
        note_record(server, "check", {"at": time.time(), "ok": False, "said": said})


def _look_once(server: Server, jobs: _Jobs) -> bool:
    """Start what is due, if this is the leader. False while PostgreSQL does not answer."""
    if not os.path.exists(f"{server.data}/postmaster.pid"):
        return False
    query = (
        "SELECT EXISTS (SELECT FROM pg_stat_wal_receiver) AS streams, CASE WHEN NOT"
        " pg_is_in_recovery() THEN pg_walfile_name(pg_current_wal_lsn()) END AS segment"
    )
    try:
        (own,) = server.rows(query, seconds=20)
    except Failure:
        time.sleep(1)
        return False
    remember_disks(server)
    take_over_old_check(server)
    if own["streams"] or own["segment"]:
        server.forget("copying")
    if own["segment"]:
        with suppress(Failure):
            server.sql(_NUDGE, seconds=20)
        _start_due(server, jobs, int(own["segment"][:8], 16))
    else:
        server.forget("summary.json")
    return True


def _start_due(server: Server, jobs: _Jobs, timeline: int) -> None:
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
    if "backup" in jobs.running or found.stanza.busy:
        return
    store_records(server, found.stanza)
    if due := backup_due(seen):
        _log_line(f"taking a backup: {due[0]} ({due[1]})")
        jobs.start("backup", kind=due[0], reason=due[1])
    elif "verify" not in jobs.running and check_due(seen):
        _log_line("restoring the newest backup as a test")
        write_note(server, "check-began.json", {"at": time.time()})
        jobs.start("verify")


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
