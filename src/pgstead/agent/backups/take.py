"""Takes a backup, or checks one, and records how that went."""

from __future__ import annotations

import os
import re
import select
import tempfile
import time
from contextlib import suppress
from dataclasses import asdict
from math import inf
from pathlib import Path
from typing import Any

from pgstead.agent.backups.archive import FLUSH_PATIENCE, is_archived
from pgstead.agent.backups.check import check
from pgstead.agent.backups.database_names import with_fit_names
from pgstead.agent.backups.due import FailedBackup, was_restored
from pgstead.agent.backups.expiry import LOCKED, expire_backups
from pgstead.agent.backups.listing import GLANCE, list_archive, read_stanza, waiting_files
from pgstead.agent.backups.records import last_record, note_record, store_records
from pgstead.agent.backups.repository import check_answers, prepare_stanza
from pgstead.agent.backups.server import Failure, Server
from pgstead.agent.backups.survey import survey
from pgstead.agent.backups.timelines import Stanza
from pgstead.agent.backups.watch import with_time_left
from pgstead.agent.common.files import read_text, write_durably
from pgstead.agent.common.pgdata import data_version
from pgstead.agent.common.process import Child, Completed, end_process, reason_of, start_program
from pgstead.agent.common.units import rough_span

_BACKUP_OPTIONS = ("--no-expire-auto", "--archive-timeout=86400", "--log-level-console=detail")
"""That is the longest wait for a segment that pgBackRest allows. `_BackupWatch` ends it sooner."""

_BACKUP_STALLED = 3600.0
"""Seconds without progress after which a backup is ended. It reports each file, of 1 GB at most."""

_AWAITS_SEGMENT = re.compile(rb"check archive for .*([0-9A-F]{24})\n\Z")

_LONGEST_LOG = 10 << 20


def take_backup(server: Server, *, kind: str, reason: str = "") -> None:
    """Take a `full` or `incr` backup. The schedule gives its `reason`, and waits for no other."""
    began = time.time()
    try:
        check_answers(server)
        prepare_stanza(server)
        kind = "full" if has_doubtful_base(server) else kind
        while not _backed_up(server, kind, reason):
            if reason:
                return  # the other one may be all that was due
            server.report("another backup is being taken")
            time.sleep(2)
            began = time.time()
    except Failure as error:
        record_failed_backup(server, kind, error.message, began)
        if error.kind != "hangs":
            _publish(server)
        raise
    server.touch("backed-up")
    server.forget("failed.json")
    if kind == "full" and (server.age("hole") or 0) > time.time() - began:
        server.forget("hole")
    expire(server)


def has_doubtful_base(server: Server, stanza: Stanza | None = None) -> bool:
    """Whether a restore has failed since the last full backup, whose files the next would need."""
    tested = last_record(server, None, "check")
    if not tested or tested["ok"]:
        return False
    taken = (stanza or read_stanza(server, server.patience)).taken
    return all(backup.end < tested["at"] for backup in taken if backup.kind == "full")


def expire(server: Server) -> None:
    """Remove what `keep` no longer covers."""
    expire_backups(server)
    _publish(server)


def record_failed_backup(server: Server, kind: str, said: str, began: float) -> None:
    """Note a failure, as one more in a row if none has succeeded since the last."""
    stanza = None
    with suppress(Failure):
        stanza = read_stanza(server, seconds=3)
    count = last_record(server, stanza, "failed").get("count", 0) + 1
    now = time.time()
    note_record(server, "failed", asdict(FailedBackup(now, said, kind, now - began, count)))


def _rotate_logs(server: Server) -> None:
    """Nothing else would ever shorten pgBackRest's logs."""
    for log in Path(server.notes).with_name("logs").rglob("*.log"):
        with suppress(OSError):
            if log.stat().st_size > _LONGEST_LOG:
                log.replace(f"{log}.1")


def _backed_up(server: Server, kind: str, reason: str) -> bool:
    """Run pgBackRest, and watch its progress. False if another one has the lock."""
    _rotate_logs(server)
    notes = [f"--annotation=pgstead-processor={os.uname().machine}"]
    notes += [f"--annotation=pgstead-reason={reason}"] if reason else []
    blocks = ["--repo1-block"] if 0 < server.blocks_from <= data_version(server.data) else []
    words = server.backrest_words(f"--type={kind}", *_BACKUP_OPTIONS, *blocks, *notes, "backup")
    errors = tempfile.TemporaryFile("w+", encoding="utf-8", errors="replace")  # noqa: SIM115
    with errors, with_fit_names(server) as source:
        process = start_program(words, source.environment(), stderr=errors, start_new_session=True)
        try:
            _BackupWatch(server, process, "backing-up" if reason else "").run()
        finally:
            end_process(process)
        errors.seek(0)
        done = Completed(words, process.returncode, "", errors.read())
    if done.returncode in (0, LOCKED):
        return done.returncode == 0
    if kind != "full" and "unable to load backup manifest" in done.stderr:
        return _backed_up(server, "full", reason)  # the last backup is no base for another
    raise Failure(reason_of(done), kind=str(done.returncode))


class _BackupWatch:
    """Follows pgBackRest. The `note`, if any, gets its id whenever the backup makes progress.

    At its start and its end, a backup waits for a segment to be archived. Progress is then that
    fewer files of WAL wait up to that one.
    """

    def __init__(self, server: Server, process: Child, note: str) -> None:
        self.server, self.process, self.note = server, process, note
        self.began, self.moved, self.told = time.time(), time.monotonic(), 0.0

    def run(self) -> None:
        """Until it ends. Raises `Failure` once there is no progress."""
        assert self.process.stdout is not None  # noqa: S101 - it is a pipe
        output, copied = self.process.stdout.fileno(), 0.0
        while select.select([output], [], [], _BACKUP_STALLED)[0]:
            said = os.read(output, 2**16)
            if not said:
                self.process.wait()
                return
            for percent in re.findall(rb", (\d+[.\d]*)%\)", said)[-1:]:
                copied = float(percent)
            self._moved(self._copying(copied))
            if awaited := _AWAITS_SEGMENT.search(said):
                self._await_archive(output, awaited[1].decode())
        raise Failure(f"pgBackRest made no progress for {_BACKUP_STALLED / 60:.0f} minutes")

    def _copying(self, percent: float) -> str:
        seconds = (time.time() - self.began) * (100 - percent) / percent if percent else 0
        left = f", about {rough_span(seconds)} left" if seconds else ""
        return f"{int(percent)}% copied{left}"

    def _moved(self, progress: str) -> None:
        self.moved = time.monotonic()
        if self.moved > self.told + 1:
            self.told = self.moved
            self.server.report(progress)
            if self.note:
                with suppress(OSError):
                    write_durably(self.server.note(self.note), f"{self.process.pid}\n", sync=False)

    def _await_archive(self, output: int, segment: str) -> None:
        """Until pgBackRest says more, or has what it waits for."""
        server, patience = self.server, min(self.server.patience, FLUSH_PATIENCE)

        def waiting() -> int:
            return sum(name[8:24] <= segment[8:] for name in waiting_files(server))

        first = least = waiting()
        size = int(server.control().get("Bytes per WAL segment", 0))
        progress = with_time_left("waiting for the WAL archive", first * size)
        while not select.select([output], [], [], 1)[0]:
            if (left := waiting()) < least:
                least = left
                self._moved(progress((first - left) * size))
            elif time.monotonic() > self.moved + patience:
                dropped = (server.age("hole") or inf) < time.time() - self.began
                if not left and not dropped and is_archived(server, segment):
                    return
                refusal = (read_text(server.note("refusal")) or "").strip()
                why = "some was dropped" if dropped else refusal or f"{segment} is still missing"
                raise Failure(f"none of the backup's WAL was archived for {patience:g} s: {why}")


def verify_backup(server: Server, *, last: bool = True) -> dict[str, Any]:
    """Check the newest backup, and record the result. Raises `Failure` if it cannot begin.

    Unless this is the `last` member to try, it also does so if the check cannot be made here.
    """
    check_answers(server)
    stanza = read_stanza(server, server.patience)
    if not stanza.taken:
        raise Failure("there is no backup yet", hint="`pgstead backup` takes one")
    if was_restored(stanza.taken[-1], list_archive(server, stanza, GLANCE).timelines):
        if not last:
            raise Failure("the leader has taken no backup since the restore")
        take_backup(server, kind="incr")  # the newest one may not lead here
    return record_check(server, result={**asdict(check(server, last=last)), "at": time.time()})


def record_check(server: Server, *, result: dict[str, Any]) -> dict[str, Any]:
    """Record a check, which may be another member's: only the leader writes to the repository."""
    record = note_record(server, "not-checked" if result["skipped"] else "check", result)
    _publish(server)
    return record


def _publish(server: Server) -> None:
    """Let the other members and the exporter know."""
    if stanza := survey(server, GLANCE).stanza:
        store_records(server, stanza)
