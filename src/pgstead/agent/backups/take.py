"""Takes a backup, or checks one, and records how that went."""

from __future__ import annotations

import os
import re
import select
import tempfile
import time
from contextlib import suppress
from dataclasses import asdict
from pathlib import Path
from typing import Any

from pgstead.agent.backups.check import check
from pgstead.agent.backups.due import FailedBackup, was_restored
from pgstead.agent.backups.listing import GLANCE, list_archive, read_stanza
from pgstead.agent.backups.records import last_record, note_record, store_records
from pgstead.agent.backups.repository import check_answers, prepare_stanza
from pgstead.agent.backups.server import Failure, Server
from pgstead.agent.backups.survey import survey
from pgstead.agent.common.files import write_durably
from pgstead.agent.common.process import Child, Completed, end_process, reason_of, start_program

_BACKUP_LOCKED = "50"
"""pgBackRest's exit code while another backup runs on this machine."""

_BACKUP_STALLED = 3600.0
"""Seconds without progress after which a backup is ended. It reports each file, of 1 GB at most."""

_LONGEST_LOG = 10 << 20


def take_backup(server: Server, *, kind: str, reason: str = "") -> None:
    """Take a `full` or `incr` backup. The schedule gives its `reason`, and waits for no other."""
    began = time.time()
    try:
        check_answers(server)
        prepare_stanza(server)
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
    server.forget("failed.json")
    if kind == "full" and (server.age("hole") or 0) > time.time() - began:
        server.forget("hole")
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
    for log in Path(server.notes).with_name("logs").glob("*.log"):
        with suppress(OSError):
            if log.stat().st_size > _LONGEST_LOG:
                log.replace(f"{log}.1")


def _backed_up(server: Server, kind: str, reason: str) -> bool:
    """Run pgBackRest, and watch its progress. False if another one has the lock."""
    _rotate_logs(server)
    why = [f"--annotation=pgstead-reason={reason}"] if reason else []
    words = server.backrest_words(f"--type={kind}", "--log-level-console=detail", *why, "backup")
    with tempfile.TemporaryFile("w+", encoding="utf-8", errors="replace") as errors:
        process = start_program(words, server.environment(), stderr=errors, start_new_session=True)
        try:
            _watch_backup(server, process, "backing-up" if reason else "")
        finally:
            end_process(process)
        errors.seek(0)
        done = Completed(words, process.returncode, "", errors.read())
    if str(done.returncode) not in ("0", _BACKUP_LOCKED):
        raise Failure(reason_of(done), kind=str(done.returncode))
    return done.returncode == 0


def _watch_backup(server: Server, process: Child, note: str) -> None:
    """Until pgBackRest ends. The `note`, if any, gets its id whenever it makes progress."""
    assert process.stdout is not None  # noqa: S101 - it is a pipe
    output, told = process.stdout.fileno(), 0.0
    while select.select([output], [], [], _BACKUP_STALLED)[0]:
        said = os.read(output, 2**16)
        if not said:
            process.wait()
            return
        if time.monotonic() > told + 1:
            told = time.monotonic()
            if note:
                with suppress(OSError):
                    write_durably(server.note(note), f"{process.pid}\n", sync=False)
            for percent in re.findall(rb", (\d+)[.\d]*%\)", said)[-1:]:
                server.report(f"{int(percent)}% copied")
    raise Failure(f"pgBackRest made no progress for {_BACKUP_STALLED / 60:.0f} minutes")


def verify_backup(server: Server) -> dict[str, Any]:
    """Check the newest backup, and record the result. Raises `Failure` if it cannot begin."""
    check_answers(server)
    stanza = read_stanza(server)
    if not stanza.taken:
        raise Failure("there is no backup yet", hint="`pgstead backup` takes one")
    if was_restored(stanza.taken[-1], list_archive(server, stanza, GLANCE).timelines):
        take_backup(server, kind="incr")  # the newest one may not lead here
    result = {**asdict(check(server)), "at": time.time()}
    note_record(server, "check", result)
    _publish(server)
    return result


def _publish(server: Server) -> None:
    """Let the other members and the exporter know."""
    if stanza := survey(server, GLANCE).stanza:
        store_records(server, stanza)
