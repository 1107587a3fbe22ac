"""The check of a backup: restore it beside the data, replay the archive, read every page."""

from __future__ import annotations

import json
import os
import re
import time
from calendar import timegm
from contextlib import suppress
from dataclasses import dataclass, field

from pgstead.agent.backups.copies import alone, throwaway_copy
from pgstead.agent.backups.listing import read_stanza
from pgstead.agent.backups.recovery import HandStarted, Replay, settings_for
from pgstead.agent.backups.server import Failure, Server, run_tool
from pgstead.agent.backups.watch import Watch
from pgstead.agent.common.process import reason_of
from pgstead.agent.common.sql import quote_literal
from pgstead.agent.common.units import counted, format_size

_ANY_WAL = 1 << 62
"""How much WAL follows is not looked up: the copy will be about as large as the data."""

_USER_TABLES = """
relkind = 'r' AND relpersistence <> 't'
AND relnamespace::regnamespace::text NOT IN ('pg_catalog', 'information_schema')"""

# Each line is JSON: a name may hold anything. A table that cannot be read gives no line.
_COUNT_ROWS = f"""
SELECT format('SELECT json_build_array(%L, count(*)) FROM ONLY %1$s', oid::regclass)
FROM pg_class WHERE {_USER_TABLES} \\gexec
"""

_NAME_OF_FILE = """
SELECT coalesce(owner.oid, c.oid)::regclass::text FROM pg_class c
LEFT JOIN pg_class owner ON owner.reltoastrelid = c.oid WHERE pg_relation_filepath(c.oid) = {}"""


@dataclass
class CheckResult:
    """What a check found. None is what was not measured.

    `ok` tells that the backup was restored and recovered. `damaged` names the tables and indexes
    of the copy that are corrupt, as DATABASE.SCHEMA.NAME: pgBackRest and the WAL have checksums of
    their own, so the server had them so. `said` is all of it in words, the worst last.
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


def check(server: Server, *, label: str = "") -> CheckResult:
    """Check a backup, by default the newest. Nothing that the copy writes gets into the archive.

    Raises `Failure` only if the repository does not answer, or has no backup.
    """
    with alone(server, "checking", patient=True):
        result = CheckResult(label=label or _newest_label(server))
        said: list[str] = []
        try:
            _check_copy(server, result, said)
            result.ok = True
        except Failure as error:
            files = _damaged_files(server, result.label) if error.kind in ("damaged", "wal") else []
            said += (error.message, *files)
        result.said = "\n".join(said)
        return result


def _newest_label(server: Server) -> str:
    taken = read_stanza(server, seconds=60).taken
    if not taken:
        raise Failure("there is no backup yet")
    return taken[-1].label


def _check_copy(server: Server, result: CheckResult, said: list[str]) -> None:
    began = time.monotonic()
    made = throwaway_copy(server, ".verify", [result.label], "latest", _ANY_WAL)
    with made as (copy, _), HandStarted(server, copy, settings_for(server, copy)) as postgres:
        postgres.settings["fsync"] = "off"
        Replay(postgres).run("latest", {})
        result.recovery_seconds = round(time.monotonic() - began)
        said.append(f"ready after {result.recovery_seconds} s")
        said += [one[6:] for one in postgres.log() if "last completed transaction" in one][-1:]
        said += _lacking(server, postgres.sql("SELECT pg_last_wal_replay_lsn()").strip(), result)
        damaged = _count_rows(postgres, result) | _check_structure(postgres)
        postgres.stop()
        damaged |= _check_pages(postgres)
    said.append(
        f"has {counted(result.rows or 0, 'row')} in {counted(result.tables or 0, 'table')}"
        f" of {counted(result.databases or 0, 'database')}"
    )
    result.damaged = sorted(damaged)
    if damaged:
        said.append(f"corrupt, as on the server when it was backed up: {', '.join(result.damaged)}")


def _lacking(server: Server, reached: str, result: CheckResult) -> list[str]:
    """What losing all servers now would cost: this server's commits after the copy's end."""
    try:
        end, timeline, behind = server.sql(
            f"SELECT at, left(pg_walfile_name(at), 8), at - {quote_literal(reached)}"
            " FROM pg_current_wal_flush_lsn() AS at"
        ).split("|")
    except Failure:  # it no longer leads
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


def _count_rows(postgres: HandStarted, result: CheckResult) -> set[str]:
    """Count the rows of all tables but PostgreSQL's own. Gives those that cannot be read."""
    databases = postgres.databases("NOT datistemplate")
    unreadable: set[str] = set()
    tables = rows = 0
    for database in databases:
        query = f"SELECT oid::regclass::text FROM pg_class WHERE {_USER_TABLES}"
        names = postgres.column(query, database)
        doing = f"counting the rows of {database}"
        done = postgres.client(["psql", "-XqAtw"], doing, database=database, stdin=_COUNT_ROWS)
        if done.returncode != 0:
            raise Failure(reason_of(done))
        counts = dict(json.loads(line) for line in done.stdout.split("\n") if line)
        unreadable |= {f"{database}.{name}" for name in names if name not in counts}
        tables, rows = tables + len(names), rows + sum(counts.values())
    result.databases, result.tables, result.rows = len(databases), tables, rows
    return unreadable


def _check_structure(postgres: HandStarted) -> set[str]:
    """The tables and indexes in which pg_amcheck finds faults. PostgreSQL 13 does not have it."""
    if not os.path.exists(postgres.server.program("pg_amcheck")):
        return set()
    words = ["pg_amcheck", "--all", "--install-missing", "--heapallindexed"]
    done = postgres.client(words, "checking tables and indexes")
    found = set(re.findall(r'^(?:heap table|btree index) "(.*)"[:,]', done.stdout, re.MULTILINE))
    if done.returncode != 0 and not found:
        raise Failure(reason_of(done))
    return found


def _check_pages(postgres: HandStarted) -> set[str]:
    """The tables and indexes with a wrong checksum. The copy's server must be stopped."""
    server, data = postgres.server, postgres.data
    if server.control(data).get("Data page checksum version") == "0":
        return set()
    words = [server.program("pg_checksums"), "--check", "-D", data]
    done = Watch(server).run(words, server.environment(), lambda: "checking checksums")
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
        return f"{database}.{postgres.column(query, database)[0]}"
    return file


def _damaged_files(server: Server, label: str) -> list[str]:
    """Which files of the repository are damaged: a restore that fails at one may not name it."""
    words = server.backrest_words("--log-level-console=info", "verify")
    with suppress(Failure):
        done = Watch(server).run(words, server.environment(), lambda: f"verifying {label}")
        pattern = r": ((?:file missing|invalid (?:checksum|size|result)) .*)"
        found = re.findall(pattern, done.stdout + done.stderr)
        return [f"in the repository: {one}" for one in dict.fromkeys(found)][-5:]
    return []
