"""The check of a backup: restore it beside the data, replay the archive, read every page.

Where the whole does not fit, that is done for one group of databases after another.
"""

from __future__ import annotations

import errno
import re
import time
from calendar import timegm
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace

from pgstead.agent.backups.checksums import verify_checksums
from pgstead.agent.backups.copies import (
    Copy,
    alone,
    passing_copy,
    read_manifest,
    running_max_wal_size,
    throwaway_copy,
)
from pgstead.agent.backups.disks import bytes_in, remove_path
from pgstead.agent.backups.listing import GLANCE, list_archive, read_stanza
from pgstead.agent.backups.recovery import HandStarted, Replay, settings_for
from pgstead.agent.backups.repository import check_answers
from pgstead.agent.backups.server import Failure, Server, run_tool
from pgstead.agent.backups.tables import TableFindings, check_tables
from pgstead.agent.backups.timelines import TakenBackup, archive_end, known_timelines
from pgstead.agent.backups.turns import CHECK_COPY
from pgstead.agent.backups.watch import Watch, with_time_left
from pgstead.agent.common.process import reason_of
from pgstead.agent.common.sql import quote_literal
from pgstead.agent.common.units import counted, format_size, printable, some
from pgstead.agent.common.wal import format_lsn, segment_begin

_TOO_LARGE = "there is no room to restore this database"

_NO_ROOM = re.compile(r"No space left on device|Disk quota exceeded")

_NO_MEMORY = re.compile(r"Cannot allocate memory|out of memory|terminated by signal 9")

_NAME_OF_FILE = """
SELECT coalesce(owner.oid, c.oid)::regclass::text FROM pg_class c
LEFT JOIN pg_class owner ON owner.reltoastrelid = c.oid WHERE pg_relation_filepath(c.oid) = {}"""

_OWN_POSITION = """
SELECT pg_last_wal_replay_lsn() AS at, to_hex(received_tli) AS timeline FROM pg_stat_wal_receiver
UNION ALL SELECT pg_current_wal_flush_lsn(), left(pg_walfile_name(pg_current_wal_flush_lsn()), 8)
WHERE NOT pg_is_in_recovery()"""


@dataclass
class CheckResult:
    """What a check found. None is what was not measured.

    `ok` tells that the backup was restored and recovered. `damaged` names the tables and indexes
    of the copy that are corrupt, as DATABASE.SCHEMA.NAME: pgBackRest and the WAL have checksums of
    their own, so the server had them so. Those that were `not_checked` in full have the reason;
    a database that does not fit even alone is among them by its name, and is not counted.
    `said` is all of it in words, the worst last.

    A check that was `skipped` could not be made, or not of every database, and has found nothing
    against the backup. Then `intact` tells that the checksums in the repository are right.
    """

    ok: bool = False
    said: str = ""
    label: str = ""
    recovery_seconds: int | None = None
    lost_commits: int | None = None
    lost_seconds: int | None = None
    databases: int | None = None
    tables: int | None = None
    rows: int | None = None
    damaged: list[str] = field(default_factory=list)
    not_checked: list[str] = field(default_factory=list)
    skipped: bool = False
    intact: bool = False


@dataclass(frozen=True)
class _Wal:
    """What follows a backup in the archive: along which timeline, up to where, how many bytes."""

    timeline: int
    end: int
    size: int


@dataclass
class _Run:
    """A check, after so many `copies` that took so many `seconds` to restore.

    The databases that are `too_large` were in none of them.
    """

    server: Server
    wal: _Wal
    result: CheckResult
    findings: TableFindings = field(default_factory=TableFindings)
    said: list[str] = field(default_factory=list)
    copies: int = 0
    seconds: float = 0
    too_large: list[str] = field(default_factory=list)


def check(server: Server, *, label: str = "", last: bool = True) -> CheckResult:
    """Check a backup, by default the newest. Nothing that the copy writes gets into the archive.

    Raises `Failure` if the repository does not answer or has no backup; and if the check cannot be
    made here, unless this is the `last` member to try.
    """
    with alone(server, "checking", patient=True):
        server = replace(server, max_wal_size=running_max_wal_size(server))
        backup, wal = _backup_and_wal(server, label)
        result = CheckResult(label=backup.label)
        run = _Run(server, wal, result)
        try:
            _check_backup(run, last=last)
            faults = verify_checksums(server, backup).needed if run.too_large else []
            result.ok = not faults
            run.said += _in_repository(faults)
        except (Failure, OSError) as error:
            failure = _failure_of(error)
            if result.recovery_seconds is None and _is_backups_fault(server, failure):
                run.said = [failure.message, *_damaged_files(server, backup, failure)]
            elif run.findings.damaged:
                result.ok = True
                run.said.append(f"the rest was not checked: {failure.message}")
            elif last:
                return _without_copy(server, backup, failure)
            else:
                raise failure from None
        findings, said = run.findings, run.said
        result.damaged = sorted(findings.damaged)
        partly = sorted(findings.not_checked.keys() - findings.damaged)
        result.not_checked = [
            *(f"{printable(name)} ({_TOO_LARGE})" for name in run.too_large if result.databases),
            *(f"{name} ({findings.not_checked[name]})" for name in partly),
        ]
        if result.not_checked:
            said.append(f"not checked in full: {some(result.not_checked, 3)}")
        if result.damaged:
            names = ", ".join(result.damaged)
            said.append(f"corrupt, as on the server when it was backed up: {names}")
        elif run.too_large and result.ok:
            result.ok, result.skipped, result.intact = False, True, True
        result.said = "\n".join(said)
        return result


def remove_leftover(server: Server) -> None:
    """Remove the copy of a check that was killed: the next check may be another member's."""
    with alone(server, "checking", patient=True):
        Copy.of(server, CHECK_COPY).remove()


def _backup_and_wal(server: Server, label: str) -> tuple[TakenBackup, _Wal]:
    stanza = read_stanza(server, server.patience)
    backups = [taken for taken in stanza.taken if label in ("", taken.label)]
    if not backups:
        raise Failure(f"there is no backup {label or 'yet'}")
    known = known_timelines(stanza.taken, list_archive(server, stanza, GLANCE).timelines)
    end = archive_end(known[-1], known, stanza.segment_size)
    return backups[-1], _Wal(known[-1].number, end, max(0, end - backups[-1].first))


def _failure_of(error: Failure | OSError) -> Failure:
    """With the kind `no room` for a full disk, whichever program has met it."""
    if isinstance(error, OSError):
        is_full = error.errno in (errno.ENOSPC, errno.EDQUOT)
        return Failure(str(error), kind="no room" if is_full else "machine")
    return Failure(error.message, kind="no room") if _NO_ROOM.search(error.message) else error


def _is_backups_fault(server: Server, failure: Failure) -> bool:
    """Whether a restore has failed neither for this machine's sake nor for the network's."""
    if failure.kind not in ("damaged", "wal", "server", "") or _NO_MEMORY.search(failure.message):
        return False
    with suppress(Failure):
        check_answers(server)
        return True
    return False


def _without_copy(server: Server, backup: TakenBackup, failure: Failure) -> CheckResult:
    """The result of a check that could not be made. Checksums can be verified without room."""
    skipped = CheckResult(said=failure.message, label=backup.label, skipped=True)
    if failure.kind != "no room":
        return skipped
    try:
        damage = verify_checksums(server, backup)
    except Failure as error:
        words = f"the repository could not be verified either: {error.message}"
        return replace(skipped, said=f"{failure.message}; {words}")
    if damage.needed:
        return CheckResult(said="\n".join(_in_repository(damage.needed)), label=backup.label)
    words = "in the repository, the checksums of the newest backup and of its WAL are right"
    if damage.earlier:
        words += f", but earlier ones are damaged: {some(damage.earlier, 3)}"
    return replace(skipped, said=f"{failure.message}; {words}", intact=True)


def _check_backup(run: _Run, *, last: bool) -> None:
    """Check it in one copy, or if that does not fit, in one copy for each group of databases."""
    try:
        _check_copy(run)
    except (Failure, OSError) as error:
        if _failure_of(error).kind != "no room" or not _check_in_groups(run, last=last):
            raise
    result, findings = run.result, run.findings
    result.databases, result.tables = findings.databases, findings.tables
    result.rows = findings.rows
    run.said.append(
        f"has {counted(findings.rows, 'row')} in {counted(findings.tables, 'table')}"
        f" of {counted(findings.databases, 'database')}"
    )
    if run.copies > 1:
        run.said.append(f"was restored in {run.copies} parts, since the whole does not fit")


def _check_in_groups(run: _Run, *, last: bool) -> bool:
    """Whether any database of a user's has fit. Unless this member is the `last`, all must."""
    manifest = read_manifest(run.server, run.result.label)

    def fits(group: Sequence[int]) -> bool:
        try:
            passing_copy(run.server, CHECK_COPY, manifest, run.wal.size, group)
        except Failure:
            return False
        return True

    waiting = manifest.left_out(["postgres"])
    waiting.sort(key=lambda oid: sum(manifest.databases[oid].values()))
    most = len(waiting) - 1
    if most < 1 or not (last or fits(waiting[-1:])):
        return False
    while waiting:
        group = _longest_start(waiting[:most], fits)
        try:
            _check_copy(run, group)
        except (Failure, OSError) as error:
            if _failure_of(error).kind != "no room":
                raise
            if len(group) > 1:  # it has grown more than was expected
                most = len(group) // 2
                continue
        waiting = waiting[len(group) :]
    if run.copies:
        run.result.recovery_seconds = round(run.seconds)
    return run.copies > 0


def _longest_start(oids: list[int], fits: Callable[[Sequence[int]], bool]) -> list[int]:
    """As many of the first ones as fit together, and at least one."""
    least, most = 1, len(oids)
    while least < most:
        middle = (least + most + 1) // 2
        least, most = (middle, most) if fits(oids[:middle]) else (least, middle - 1)
    return oids[:least]


def _check_copy(run: _Run, only: Sequence[int] = ()) -> None:
    """If it fails, only what it has found to be damaged counts."""
    server, result, began = run.server, run.result, time.monotonic()
    findings = replace(run.findings)  # its counts are its own, its sets are shared
    result.recovery_seconds = None
    made = throwaway_copy(server, CHECK_COPY, [result.label], run.wal.size, only)
    with made as (copy, _), HandStarted(server, copy, settings_for(server, copy)) as postgres:
        postgres.settings["fsync"] = "off"
        _replay_all(postgres, run.wal)
        seconds = run.seconds + time.monotonic() - began
        result.recovery_seconds = round(seconds)
        run.said = [
            f"ready after {result.recovery_seconds} s",
            *[line[6:] for line in postgres.log() if "last completed transaction" in line][-1:],
            *_lacking(server, postgres.sql("SELECT pg_last_wal_replay_lsn()").strip(), result),
        ]
        left_out, unread = postgres.left_out_databases(), None
        try:
            read = check_tables(postgres, findings)
        except Failure as error:
            if error.kind in ("no room", "stalled"):
                raise
            unread = error  # a damaged page may be the reason
        postgres.stop()
        findings.damaged |= _check_pages(postgres)
    if unread:
        raise unread
    findings.done.update(read)
    run.findings, run.seconds, run.copies = findings, seconds, run.copies + 1
    run.too_large = sorted(set(left_out.values()) - findings.done)


def _replay_all(postgres: HandStarted, wal: _Wal) -> None:
    """PostgreSQL takes the first missing segment for the end of the archive."""
    replay = Replay(postgres, wal.size)
    replay.run(str(wal.timeline), {})
    size = replay.segment_size
    reached = max(segment_begin(name, size) + size for name in replay.served)
    if reached < wal.end:
        raise Failure(
            f"the recovery ended at {format_lsn(reached)}, {format_size(wal.end - reached)} before"
            f" the end of timeline {wal.timeline}: there is a gap in the WAL archive"
        )


def _lacking(server: Server, reached: str, result: CheckResult) -> list[str]:
    """What losing all servers now would cost: this server's commits after the copy's end."""
    try:
        end, timeline, behind = server.sql(
            f"SELECT at, timeline, at - {quote_literal(reached)} FROM ({_OWN_POSITION}) AS own"
        ).split("|")
    except (Failure, ValueError):  # it is down, or neither leads nor streams
        return []
    now, commits = time.time(), []
    if int(behind) > 0:
        words = [server.program("pg_waldump"), f"--path={server.data}/pg_wal", "--rmgr=Transaction"]
        words += [f"--timeline={int(timeline, 16)}", f"--start={reached}", f"--end={end}"]
        done = run_tool(words, {**server.environment(), "TZ": "UTC"}, server.patience)
        commits = re.findall(r"desc: COMMIT\S* (?:\d+: )?([\d-]+ [\d:]+)", done.stdout)
        if done.returncode != 0 and not commits:
            return [f"lacks the last {format_size(int(behind))} of WAL"]
    result.lost_commits, result.lost_seconds = len(commits), 0
    if not commits:
        return ["lacks no commit"]
    result.lost_seconds = int(now) - timegm(time.strptime(commits[0], "%Y-%m-%d %H:%M:%S")) + 1
    return [f"lacks {counted(len(commits), 'commit')} of the last {result.lost_seconds} s"]


def _check_pages(postgres: HandStarted) -> set[str]:
    """The tables and indexes with a wrong checksum. The copy's server must be stopped."""
    server, data = postgres.server, postgres.data
    if server.control(data).get("Data page checksum version") == "0":
        return set()
    for oid in postgres.copy.left_out:  # it would read all their holes
        for folder in postgres.copy.database_folders(oid):
            remove_path(folder)
    words = [server.program("pg_checksums"), "--check", "-D", data]
    watch = Watch(server, postgres.copy.folders)
    progress = with_time_left("checking checksums", sum(map(bytes_in, postgres.copy.folders)))
    done = watch.run(words, lambda: progress(watch.read))
    pattern = rf'verification failed in file "{re.escape(data)}/([\w/]*\d)(?:_[a-z]+)?[.\d]*"'
    files = set(re.findall(pattern, done.stderr))
    if done.returncode != 0 and not files:
        raise Failure(reason_of(done))
    if files:
        postgres.open()
    return {_name_of_file(postgres, file) for file in files}


def _name_of_file(postgres: HandStarted, file: str) -> str:
    folder = file.split("/")[-2]
    with suppress(Failure, IndexError):
        database = postgres.databases(f"oid = {folder}" if folder.isdigit() else "true")[0]
        query = _NAME_OF_FILE.format(quote_literal(file))
        return printable(f"{database}.{postgres.column(query, database)[0]}")
    return file


def _damaged_files(server: Server, backup: TakenBackup, failure: Failure) -> list[str]:
    """Which files of the repository are damaged: a restore that fails at one may not name it."""
    if failure.kind in ("damaged", "wal"):
        with suppress(Failure):
            return _in_repository(verify_checksums(server, backup).needed)
    return []


def _in_repository(faults: list[str]) -> list[str]:
    return [f"in the repository: {fault}" for fault in faults[-5:]]
