"""What the exporter asks PostgreSQL, and how long each answer may take."""

from __future__ import annotations

import json
import subprocess
import threading
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any, NamedTuple

from pgstead.agent.common.pgdata import data_version
from pgstead.agent.common.process import end_process, log_line, start_program
from pgstead.agent.common.sql import quote_setting
from pgstead.agent.postgres.pgoptions import pgoptions


class Family(NamedTuple):
    """Numbers of one query: `prefix_column` for each column that is no label.

    `since` is the first major version of PostgreSQL that has them.
    """

    prefix: str
    labels: tuple[str, ...]
    query: str
    since: int = 0


VARIABLES = {
    "states": "'active', 'idle', 'idle in transaction', 'idle in transaction (aborted)'",
    "chosen": (
        "'max_connections', 'superuser_reserved_connections', 'shared_buffers', 'work_mem',"
        " 'effective_cache_size', 'maintenance_work_mem', 'max_wal_size', 'max_worker_processes',"
        " 'max_parallel_workers', 'max_wal_senders', 'max_replication_slots', 'random_page_cost',"
        " 'autovacuum_freeze_max_age'"
    ),
    "written": (
        "CASE WHEN pg_is_in_recovery() THEN pg_last_wal_receive_lsn() ELSE pg_current_wal_lsn() END"
    ),
}
"""Parts of queries, as variables of psql: `:states`."""

FAMILIES = (
    Family(
        "pg",
        ("version", "short_version"),
        "SELECT version(), concat(n / 10000, '.', n % 10000, '.0') AS short_version, 1 AS static"
        " FROM CAST(current_setting('server_version_num') AS int) AS n",
    ),
    Family(
        "pg_postmaster",
        (),
        "SELECT extract(epoch FROM pg_postmaster_start_time()) AS start_time_seconds",
    ),
    Family(
        "pg_replication",
        (),
        "SELECT pg_is_in_recovery()::int AS is_replica, CASE WHEN NOT pg_is_in_recovery()"
        " OR pg_last_wal_receive_lsn() = pg_last_wal_replay_lsn() THEN 0 ELSE"
        " greatest(0, extract(epoch FROM now() - pg_last_xact_replay_timestamp()))"
        " END AS lag_seconds",
    ),
    Family(
        "pg_stat_database",
        ("datid", "datname"),
        "SELECT datid, datname, numbackends, xact_commit, xact_rollback, blks_read, blks_hit,"
        " tup_returned, tup_fetched, tup_inserted, tup_updated, tup_deleted, conflicts, temp_files,"
        " temp_bytes, deadlocks, blk_read_time, blk_write_time"
        " FROM pg_stat_database WHERE datname IS NOT NULL",
    ),
    Family(
        "pg_database_wraparound",
        ("datname",),
        "SELECT datname, age(datfrozenxid) AS age_datfrozenxid_seconds,"
        " mxid_age(datminmxid) AS age_datminmxid_seconds FROM pg_database WHERE datallowconn",
    ),
    # Without a join, for which the planner may compare each database with each session.
    Family(
        "pg_stat_activity",
        ("datname", "state"),
        "SELECT datname, state, count(pid) AS count,"
        " coalesce(max(extract(epoch FROM now() - xact_start)), 0) AS max_tx_duration"
        " FROM (SELECT datname, state, pid, xact_start FROM pg_stat_activity"
        " WHERE datname IS NOT NULL AND state IN (:states) UNION ALL SELECT datname,"
        " unnest(ARRAY[:states]), NULL, NULL FROM pg_database WHERE datallowconn) AS sessions"
        " GROUP BY 1, 2",
    ),
    Family(
        "pg_locks",
        ("datname", "mode"),
        "SELECT datname, lower(mode) AS mode, count FROM (SELECT database, mode, count(*)"
        " FROM pg_locks GROUP BY 1, 2) AS locks JOIN pg_database ON oid = database",
    ),
    Family("pg_stat_bgwriter", (), "SELECT * FROM pg_stat_bgwriter"),
    Family("pg_stat_checkpointer", (), "SELECT * FROM pg_stat_checkpointer", since=17),
    Family(
        "pg_stat_archiver",
        (),
        "SELECT archived_count, failed_count,"
        " extract(epoch FROM now() - last_archived_time) AS last_archive_age FROM pg_stat_archiver",
    ),
    Family(
        "pg_stat_replication",
        ("application_name", "client_addr", "state", "sync_state"),
        "SELECT application_name, client_addr, state, sync_state,"
        " pg_wal_lsn_diff(:written, replay_lsn) AS pg_wal_lsn_diff FROM pg_stat_replication",
    ),
    Family(
        "pgstead_synchronous",
        (),
        "SELECT (current_setting('synchronous_standby_names') <> '')::int AS wanted, count(*)"
        " AS standbys FROM pg_stat_replication WHERE sync_state IN ('sync', 'quorum')",
    ),
    Family(
        "pg_replication_slots",
        ("slot_name", "slot_type", "database"),
        "SELECT slot_name, slot_type, database, active::int,"
        " pg_wal_lsn_diff(:written, restart_lsn) AS pg_wal_lsn_diff FROM pg_replication_slots",
    ),
    Family(
        "pg_wal",
        (),
        "SELECT count(*) AS segments, sum(size) AS size_bytes FROM pg_ls_waldir()"
        " WHERE name ~ '^[0-9A-F]{24}$'",
    ),
    Family(
        "pg_settings",
        ("name",),
        "SELECT name || CASE WHEN unit IN ('kB', '8kB', 'MB') THEN '_bytes' ELSE '' END AS name,"
        " setting::float8 * CASE unit WHEN 'kB' THEN 1024 WHEN '8kB' THEN 8192"
        " WHEN 'MB' THEN 1048576 ELSE 1 END AS value"
        " FROM pg_settings WHERE name IN (:chosen)",
    ),
)

SIZES = Family(
    "pg_database",
    ("datname",),
    "SELECT datname, pg_database_size(oid) AS size_bytes FROM pg_database WHERE datallowconn",
)
"""PostgreSQL looks at every file for these, so no scrape asks for them (`DatabaseSizes`)."""

DONE, TOO_SLOW = "00000", "57014"
"""The SQLSTATE of success, and that of statement_timeout."""

_SIZES_SECONDS, _SIZES_PAUSE, _SIZES_COST = 600, 60.0, 200
"""The sizes may take so long. They are measured again after that pause, or after so many times
what they took."""

_FIRST_SIZES_SECONDS = 2.0
"""How long the first scrape waits for them."""


class Answer(NamedTuple):
    """The rows of a family, and the SQLSTATE of its query."""

    family: Family
    rows: Sequence[Mapping[str, Any]] = ()
    state: str = TOO_SLOW


def ask_families(
    settings: Mapping[str, Any], families: Sequence[Family], *, each: int, in_all: int
) -> list[Answer]:
    """The answers of those that this version has; none if PostgreSQL takes no login in time.

    Each query has so many seconds. Those for which no time is left count as too slow.
    """
    major = 0
    with suppress(ValueError):
        major = data_version(settings["data"])
    asked = {family.prefix: family for family in families if family.since <= major}
    script = ["\\echo up", "SET ROLE pg_monitor;"]
    script += [f"\\set {name} {quote_setting(value)}" for name, value in VARIABLES.items()]
    for prefix, family in asked.items():
        script += [
            f"SELECT '{prefix}', to_json(found) FROM ({family.query}) AS found;",  # noqa: S608
            f"\\echo {prefix} :SQLSTATE",
        ]
    options = pgoptions(
        major, statement_timeout=f"{each}s", default_transaction_read_only="on", jit="off"
    )
    lines = _printed_lines(settings, "\n".join(script), options, in_all)
    if lines[:1] != ["up"]:
        return []
    rows: dict[str, list[Mapping[str, Any]]] = {prefix: [] for prefix in asked}
    answers = {prefix: Answer(family) for prefix, family in asked.items()}
    for prefix, _, said in (line.partition(" ") for line in lines[1:]):
        if said.startswith("{"):
            rows[prefix].append(json.loads(said))
        else:
            answers[prefix] = Answer(asked[prefix], rows[prefix], said)
    return list(answers.values())


def _printed_lines(
    settings: Mapping[str, Any], script: str, options: str, seconds: int
) -> list[str]:
    """The whole lines that psql prints within that time. It reads its script after the login."""
    environment = {
        "PATH": "/usr/bin:/bin",
        "LC_ALL": "C.UTF-8",
        "PGPASSFILE": settings["passwords"],
        "PGHOST": settings["sockets"],
        "PGPORT": str(settings.get("postgres_port", 5432)),
        "PGUSER": settings["role"],
        "PGDATABASE": "postgres",
        "PGAPPNAME": "pgstead metrics",
        "PGOPTIONS": options,
    }
    words = [f"{settings['programs']}/psql", "-XqAtw", "-F", " "]
    try:
        psql = start_program(words, environment, stdin=subprocess.PIPE)
    except OSError as error:
        log_line(f"PostgreSQL cannot be asked: {error}")
        return []
    try:
        printed, errors = psql.communicate(script.encode(), seconds)
    except subprocess.TimeoutExpired as late:
        printed, errors = late.stdout or b"", f"PostgreSQL took more than {seconds} s".encode()
    finally:
        end_process(psql)
    for line in errors.decode(errors="replace").strip().splitlines()[:1]:
        log_line(line)
    return printed.decode(errors="replace").split("\n")[:-1]


class DatabaseSizes:
    """The sizes as they were last measured. That is done beside the scrapes, and only for them."""

    def __init__(self, settings: Mapping[str, Any]) -> None:
        self._settings, self._answer, self._due = settings, Answer(SIZES), 0.0
        self._measuring: threading.Thread | None = None

    def last(self) -> Answer:
        """Begins the next measurement if it is due."""
        before = self._measuring
        if time.monotonic() >= self._due and not (before and before.is_alive()):
            self._measuring = threading.Thread(target=self._measure, daemon=True)
            self._measuring.start()
            self._measuring.join(0 if before else _FIRST_SIZES_SECONDS)
        return self._answer

    def _measure(self) -> None:
        began = time.monotonic()
        seconds = _SIZES_SECONDS
        for answer in ask_families(self._settings, [SIZES], each=seconds, in_all=seconds):
            took = time.monotonic() - began
            self._answer = answer
            pause = max(_SIZES_PAUSE, min(_SIZES_COST * took, 6 * seconds))
            self._due = time.monotonic() + pause
