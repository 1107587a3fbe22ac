"""What the checks ask a PostgreSQL server: catalogs and statistics, and never a statement's text.

Each query gives one JSON document. `checks.py` judges them.
"""
# ruff: noqa: S608 - the queries are made of constants and numbers

from __future__ import annotations

import json
import math
import re
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, closing, contextmanager, suppress
from dataclasses import dataclass, field
from typing import Any

from pgstead.agent.common.sql import SOCKET_FOLDER
from pgstead.agent.daemon.libpq import SERVERS_WORDS, SqlSession
from pgstead.agent.daemon.member import LocalMember
from pgstead.agent.health.limits import (
    A_DAY,
    LASTING_REFUSALS,
    MISSING_SLOT,
    RECENT_LOGIN,
    REFUSALS_GAP,
)
from pgstead.agent.postgres.collations import COLLATED_DATABASES, differences_query, summary_query
from pgstead.agent.postgres.lock_table import LOCK_ROOM, LOCKED_BY_DUMP
from pgstead.agent.postgres.reserve import PASSING_REFUSALS
from pgstead.agent.postgres.row_security import BYPASSES
from pgstead.agent.postgres.slot_readers import MISSING_SLOTS, READERS_QUERY
from pgstead.agent.postgres.standby_settings import NAMESAKES
from pgstead.agent.postgres.subscriptions import MARKS_QUERY, OUTAGE_MARK
from pgstead.agent.postgres.wal_positions import SLOTS_QUERY

SqlAsker = Callable[[str], str]
"""Gives the one value of the last of some statements. Raises `OSError`."""

SqlOpener = Callable[[str], AbstractContextManager[SqlAsker]]
"""Gives the superuser's session with the database of that name. Raises `OSError`."""

# Names in shared catalogs may be in any encoding, so the document comes as bytes.
_ENVELOPE = """
SET LOCAL pg_stat_statements.track = none; SET LOCAL jit = off;
SET LOCAL lock_timeout = '100ms'; SET LOCAL statement_timeout = '5s';
SELECT encode(textsend(to_json(answer)::text), 'hex') FROM ({}) answer"""

_IS_MEMBER = "(pg_stat_file('patroni.dynamic.json', true)).size > 0"

_ARCHIVES = "^/bin/sh .*/pgbackrest.? push %p$"
"""Matches pgstead's own `archive_command`."""

# A login that waits for a password or for a lock on a catalog is in pg_locks. It is not yet in
# pg_stat_activity, or since PostgreSQL 18 without a database.
_SERVER_QUERY = f"""
WITH activity AS MATERIALIZED (
  SELECT pid, backend_type = 'client backend' AS client, backend_type AS kind, usename AS role,
    datname AS database, application_name AS application, state, wait_event,
    extract(epoch FROM now() - xact_start) AS open,
    extract(epoch FROM now() - state_change) AS since,
    CASE backend_type WHEN 'autovacuum worker' THEN 0
      ELSE greatest(age(backend_xmin), age(backend_xid), 0) END AS age
  FROM pg_stat_activity WHERE pid <> pg_backend_pid()
), locks AS MATERIALIZED (
  SELECT *, to_jsonb(pg_locks) AS columns FROM pg_locks WHERE NOT granted
    OR mode IN ('ShareLock', 'AccessExclusiveLock') AND classid = 'pg_database'::regclass
    OR mode = 'AccessExclusiveLock' AND relation < 16384 OR locktype = 'virtualxid'
), waits AS MATERIALIZED (
  SELECT pid, locktype, mode, client IS NULL AS login, coalesce(CASE WHEN columns ? 'waitstart'
    THEN extract(epoch FROM now() - (columns ->> 'waitstart')::timestamptz) ELSE since END, 0)
    AS seconds
  FROM locks LEFT JOIN activity USING (pid) WHERE client IS NOT FALSE AND NOT granted
), blocked AS MATERIALIZED (
  SELECT pid, pg_blocking_pids(pid) AS blockers
  FROM (SELECT pid FROM waits WHERE seconds > 1 ORDER BY seconds DESC LIMIT 100) longest
)
SELECT pg_is_in_recovery() AS standby,
  (SELECT json_object_agg(name, coalesce(current_setting(name, true), '0')) FROM unnest(ARRAY[
    'max_connections', 'superuser_reserved_connections', 'reserved_connections', 'autovacuum',
    'track_counts', 'autovacuum_freeze_max_age', 'autovacuum_multixact_freeze_max_age',
    'recovery_min_apply_delay', 'server_version_num']) name) AS settings,
  (SELECT setting FROM pg_file_settings WHERE lower(name) = 'default_transaction_read_only'
    ORDER BY seqno DESC LIMIT 1) AS read_only,
  ARRAY(SELECT one FROM (
    SELECT role, database, count(*), count(*) FILTER (WHERE state = 'idle') AS idle
    FROM activity WHERE client AND database IS NOT NULL GROUP BY 1, 2) one) AS users,
  (SELECT count(DISTINCT pid) FROM locks LEFT JOIN activity USING (pid)
    WHERE client IS NOT FALSE AND activity.database IS NULL AND pid <> pg_backend_pid()) AS logins,
  ARRAY(SELECT activity FROM activity WHERE open > 1 OR since > 1 AND state <> 'idle' OR age > 1e6
    OR pid IN (SELECT unnest(blockers) FROM blocked)) AS sessions,
  ARRAY(SELECT one FROM (SELECT * FROM waits LEFT JOIN blocked USING (pid)) one) AS waits,
  ARRAY(SELECT one FROM (
    SELECT gid, database, age(transaction), extract(epoch FROM now() - prepared) AS seconds
    FROM pg_prepared_xacts ORDER BY prepared) one) AS prepared,
  ARRAY(SELECT one FROM (
    SELECT datname AS name, pg_get_userbyid(datdba) AS owner, datconnlimit AS most,
      age(datfrozenxid), mxid_age(datminmxid), datallowconn AND NOT datistemplate AS used,
      oid IN (SELECT coalesce(objid, database) FROM locks
        WHERE relation < 16384 OR classid = 'pg_database'::regclass) AS locked,
      (SELECT split_part(setting, '=', 2) FROM pg_db_role_setting, unnest(setconfig) setting
        WHERE setdatabase IN (0, pg_database.oid) AND setrole IN (0, datdba)
          AND starts_with(setting, 'default_transaction_read_only=')
        ORDER BY setrole DESC, setdatabase DESC LIMIT 1) AS read_only
    FROM pg_database ORDER BY datname) one) AS databases,
  ARRAY(SELECT one FROM (
    SELECT rolname AS name, CASE WHEN rolsuper THEN -1 ELSE rolconnlimit END AS most,
      CASE WHEN rolvaliduntil < 'infinity'
        THEN extract(epoch FROM greatest(rolvaliduntil, 'epoch') - now()) END AS valid
    FROM pg_roles WHERE rolcanlogin AND (rolconnlimit > 0 OR rolvaliduntil < 'infinity')
    ORDER BY rolname) one) AS roles,
  ARRAY(SELECT one FROM (
    SELECT datname AS database, checksum_failures AS count,
      extract(epoch FROM now() - checksum_last_failure) AS seconds
    FROM pg_stat_database WHERE checksum_failures > 0) one) AS checksums,
  ARRAY(SELECT one FROM ({SLOTS_QUERY}) one) AS slots,
  ARRAY(SELECT key FROM json_each_text(pg_read_file('{MISSING_SLOTS}', 0, 65536, true)::json)
    WHERE value::float8 > extract(epoch FROM now()) - {MISSING_SLOT}
    EXCEPT SELECT slot_name FROM pg_replication_slots) AS missing_slots,
  current_setting('synchronous_standby_names') LIKE '%*%' AND {_IS_MEMBER} AS anyone_acknowledges,
  string_to_array(coalesce(current_setting('{NAMESAKES}', true), ''), ',') AS namesakes,
  ARRAY(SELECT name || ' = ' || setting FROM pg_file_settings
    WHERE current_setting('synchronous_standby_names') <> '' AND sourcefile LIKE '%.auto.conf'
      AND name IN ('synchronous_commit', 'fsync', 'full_page_writes')
      AND setting !~* '^(on|t|y|1|remote_apply)') AS unsafe_overrides,
  ARRAY(SELECT name FROM (
      SELECT DISTINCT ON (1) lower(name) AS name, setting FROM pg_file_settings
      ORDER BY 1, seqno DESC) AS last
    WHERE CASE name WHEN 'archive_command' THEN setting !~ '{_ARCHIVES}'
        WHEN 'archive_library' THEN setting <> '' WHEN 'archive_mode' THEN setting ~* '^(of|f|n|0)'
      END AND EXISTS (SELECT FROM pg_file_settings
        WHERE name = 'archive_command' AND setting ~ '{_ARCHIVES}')) AS archive_overrides,
  EXISTS (SELECT FROM pg_subscription) AS subscribes, ({LOCK_ROOM}) AS lock_room,
  (SELECT extract(epoch FROM now()) - min(substring(roname FROM '^{OUTAGE_MARK}([0-9]+)$')::int8)
    FROM pg_replication_origin) AS import_outage,
  (SELECT count(*) FROM pg_ls_dir('pg_multixact/members')) AS member_files,
  (SELECT one FROM (
    SELECT coalesce(pg_last_wal_receive_lsn() - pg_last_wal_replay_lsn(), 0) AS behind,
      coalesce(extract(epoch FROM now() - pg_last_xact_replay_timestamp()), 0) AS seconds
    WHERE pg_is_in_recovery()) one) AS replay"""

# pg_ls_tmpdir() leaves out the folders in which parallel queries have their files.
_TEMPORARY_QUERY = """
WITH RECURSIVE folders AS (
  SELECT 'base/pgsql_tmp' AS path UNION ALL
  SELECT concat_ws('/', 'pg_tblspc', space, version, 'pgsql_tmp')
  FROM pg_ls_dir('pg_tblspc') space, pg_ls_dir('pg_tblspc/' || space, true, false) version
  WHERE starts_with(version, 'PG_')
), files AS (
  SELECT path, 0::int8 AS size, true AS isdir FROM folders UNION ALL
  SELECT path || '/' || name, file.size, file.isdir
  FROM (SELECT path FROM files WHERE isdir OFFSET 0) folder, pg_ls_dir(path, true, false) name,
    pg_stat_file(path || '/' || name, true) file
)
SELECT ARRAY(SELECT one FROM (
  SELECT substring(path FROM '/pgsql_tmp([0-9]+)')::int AS pid, sum(size) AS size
  FROM files WHERE NOT isdir GROUP BY 1 ORDER BY 2 DESC) one) AS temporary"""

# An empty mount point lacks what PostgreSQL keeps there. A tablespace's link is made after that
# folder, and removed right after it.
_LOST_FOLDERS_QUERY = """
SELECT pg_stat_file('pg_wal/archive_status', true) IS NULL AS lost_wal, ARRAY(SELECT space FROM (
  SELECT spcname AS name, pg_tablespace_location(oid) AS path
  FROM pg_tablespace JOIN pg_ls_dir('pg_tblspc') link ON link = oid::text
  WHERE NOT EXISTS (SELECT FROM pg_ls_dir('pg_tblspc/' || oid, true, false) version WHERE
    starts_with(version, 'PG_' || current_setting('server_version_num')::int / 10000 || '_'))
  ORDER BY 1) space) AS lost_tablespaces"""

_SUBSCRIPTIONS_QUERY = f"""
SELECT ARRAY(SELECT one FROM (
  SELECT subname AS name, datname AS database, subenabled AS enabled, subslotname AS slot,
    subsynccommit AS commit, ERRORS AS errors, failed_over, mark,
    current_setting('synchronous_standby_names') <> '' AS synchronous,
    EXISTS (SELECT FROM pg_stat_subscription
      WHERE subid = s.oid AND relid IS NULL AND received_lsn IS NOT NULL) AS receives
  FROM pg_subscription s JOIN pg_database d ON d.oid = subdbid
    LEFT JOIN ({MARKS_QUERY}) marks ON marks.oid = s.oid
  ORDER BY 2, 1) one) AS subscriptions"""

_READERS_QUERY = f"SELECT ARRAY(SELECT reader FROM ({READERS_QUERY}) reader) AS readers"

_ERRORS_SINCE_15 = """(
  SELECT json_build_object('apply', apply_error_count, 'copy', sync_error_count)
  FROM pg_stat_subscription_stats WHERE subid = s.oid)"""

_UNCOPIED_QUERY = """
SELECT ARRAY(SELECT one FROM (
  SELECT subname AS subscription, srrelid::regclass::text AS name
  FROM pg_subscription_rel JOIN pg_subscription ON oid = srsubid
  WHERE srsubstate IN ('i', 'd') ORDER BY 2) one) AS uncopied"""

# While an index is built or dropped concurrently, it is invalid and its table has this lock. One
# of a partitioned table is invalid until each partition has its part.
_INDEXES_QUERY = """
SELECT ARRAY(SELECT indexrelid::regclass::text FROM pg_index JOIN pg_class ON oid = indexrelid
  WHERE NOT indisvalid AND relkind = 'i' AND indrelid NOT IN (
    SELECT relation FROM pg_locks LEFT JOIN pg_stat_activity USING (pid)
    WHERE mode = 'ShareUpdateExclusiveLock' AND locktype = 'relation'
      AND datname = current_database() AND backend_type <> 'autovacuum worker')
  ORDER BY 1) AS indexes"""

# An extension without functions in C needs no files once it is created.
_EXTENSIONS_QUERY = """
SELECT ARRAY(SELECT extname FROM pg_extension e WHERE extname <> 'plpgsql' AND EXISTS (
    SELECT FROM pg_depend JOIN pg_proc p ON classid = 'pg_proc'::regclass AND p.oid = objid
    WHERE refclassid = 'pg_extension'::regclass AND refobjid = e.oid AND probin IS NOT NULL)
  AND extname NOT IN (SELECT name FROM pg_available_extensions()) ORDER BY 1) AS uninstalled"""

SEQUENCE_NOTICE = 0.75
"""The share of its values from which a sequence is told of."""

# Reading a sequence locks it until the transaction ends, and all sessions share the room for locks:
# so a few hundred at a time. A sequence also ends where the narrowest column with its values does:
# one that owns it, has it as its default, or references such a column. A domain has its base type's
# output function, and pg_get_expr locks no table if it is given none.
_SEQUENCES_QUERY = """
WITH RECURSIVE locked AS MATERIALIZED (
  SELECT relation FROM pg_locks WHERE locktype = 'relation'
    AND mode IN ('ShareLock', 'ShareRowExclusiveLock', 'ExclusiveLock', 'AccessExclusiveLock')
), sequences AS MATERIALIZED (
  SELECT * FROM pg_sequence WHERE seqrelid > {after} AND NOT seqcycle ORDER BY seqrelid LIMIT 300
), keys AS MATERIALIZED (
  SELECT conrelid, confrelid, unnest(conkey) AS key, unnest(confkey) AS referenced
  FROM pg_constraint WHERE contype = 'f'
), filled (seqrelid, attrelid, attnum) AS (
  SELECT seqrelid, refobjid, refobjsubid FROM sequences JOIN pg_depend ON objid = seqrelid
  WHERE classid = 'pg_class'::regclass AND deptype IN ('a', 'i') AND refobjsubid > 0
  UNION SELECT seqrelid, adrelid, adnum FROM sequences JOIN pg_depend ON refobjid = seqrelid
    JOIN pg_attrdef ON classid = 'pg_attrdef'::regclass AND objid = pg_attrdef.oid
  WHERE refclassid = 'pg_class'::regclass AND CASE WHEN adbin::text !~ ':varno '
    THEN pg_get_expr(adbin, 0) ~ '^[(]?nextval[(].*::regclass[)]([)]::[^ ]+)?$' END
  UNION SELECT seqrelid, conrelid, key FROM filled
    JOIN keys ON (confrelid, referenced) = (attrelid, attnum)
), narrowest AS (
  SELECT DISTINCT ON (seqrelid) seqrelid, attrelid, attname,
    CASE attlen WHEN 2 THEN 32767 ELSE 2147483647 END AS widest
  FROM filled JOIN pg_attribute USING (attrelid, attnum) JOIN pg_type ON pg_type.oid = atttypid
  WHERE typoutput::oid IN ('int2out'::regproc, 'int4out'::regproc)
  ORDER BY seqrelid, attlen, attrelid, attnum
), batch AS MATERIALIZED (
  SELECT seqrelid, attrelid, attname,
    CASE WHEN seqstart * sign(seqincrement::numeric) >= widest THEN 0 ELSE seqstart END::numeric
      AS first,
    CASE WHEN seqincrement > 0
      THEN least(seqmax, widest) ELSE greatest(seqmin, -widest) END::numeric AS last,
    CASE WHEN seqincrement > 0 THEN widest <= seqmax ELSE -widest >= seqmin END AS ends_with_column
  FROM sequences LEFT JOIN narrowest USING (seqrelid)
), shares AS MATERIALIZED (
  SELECT *, CASE WHEN abs(last - first) BETWEEN 1 AND 1e12
    AND seqrelid NOT IN (SELECT relation FROM locked)
    AND (SELECT relpersistence <> 't' FROM pg_class WHERE oid = seqrelid)
    THEN (pg_sequence_last_value(seqrelid) - first) / (last - first) END AS share
  FROM batch
)
SELECT (SELECT max(seqrelid::int8) FROM batch) AS last, ARRAY(SELECT one FROM (
  SELECT seqrelid::regclass::text AS name, share,
    CASE WHEN ends_with_column THEN format('%s.%I', attrelid::regclass, attname) END AS "column"
  FROM shares WHERE share >= {share}) one) AS sequences"""

# Default privileges give the groups of `grants` each new relation. Those groups have CONNECT.
_EXPOSED_QUERY = f"""
WITH RECURSIVE {BYPASSES}
SELECT ARRAY(SELECT oid::regclass::text FROM bypasses JOIN pg_class USING (oid) WHERE EXISTS (
  SELECT FROM aclexplode(nullif(relacl, '{{}}')) WHERE grantee IN (
    SELECT grantee FROM pg_database, aclexplode(nullif(datacl, '{{}}'))
    WHERE datname = current_database() AND starts_with(pg_get_userbyid(grantee), 'pgstead:')))
  ORDER BY 1) AS exposed"""

_DATABASES_SECONDS = 2.0
"""After so long, a look begins with no further database."""

_DATABASES_AT_ONCE, _LOOKS_FOR_ALL = 5, 15
"""How many databases a look visits again: so many, or enough to see all in so many looks."""

VISITED_FILE = ".pgstead-databases"
"""Beside PostgreSQL's socket: what the agent has seen in each database, and when. Every reader
finds it there through the server itself, and it is in no backup."""

REFUSALS_FILE = ".pgstead-refusals"
"""In the same place: the series of refused logins that the agent has found in the log."""

DAMAGE_FILE = ".pgstead-damage"
"""In the same place: the files in which a former leader still has pages that were found damaged."""

_VISITED_QUERY = f"""
SELECT extract(epoch FROM now()) AS now,
  coalesce(pg_read_file({SOCKET_FOLDER} || '/{VISITED_FILE}', 0, 16777216, true), '{{}}')::json
  AS visited"""

# A name that no role has is a stranger's guess, or a password in the wrong field. They may guess a
# role too, so it matters whether that one is `admitted` otherwise. The other causes come after the
# password. Limits above 0 are judged by the sessions that use them up.
# The pooler's session that follows the passwords ends with an error, so one that lasts has its
# rights. It lacks them for a while in the first `up`. An `error` may have been a failed start,
# and in another language every FATAL line is taken for one.
# Only with a pooler does one client's session reach others. Some are read-only on purpose.
_NOTED_QUERY = f"""
SELECT ARRAY(SELECT series FROM (
  SELECT CASE WHEN cause <> 'password' THEN cause
      WHEN rolpassword IS NULL THEN 'no_password'
      WHEN starts_with(rolpassword, 'md5') THEN 'md5' ELSE cause END AS cause,
    name, count, last - first AS seconds,
    cause IN ('password', 'hba', 'allow_from', 'privileged') AND EXISTS (
      SELECT FROM pg_stat_activity WHERE usename = name
        AND backend_start > to_timestamp(greatest(first, last - {RECENT_LOGIN}))
        AND backend_type IN ('client backend', 'walsender')) AS admitted
  FROM json_to_recordset(
      pg_read_file({SOCKET_FOLDER} || '/{REFUSALS_FILE}', 0, 1048576, true)::json)
    AS noted (cause text, name text, count int8, first float8, last float8)
    LEFT JOIN pg_authid ON rolname = name LEFT JOIN pg_database ON datname = name
  WHERE last > extract(epoch FROM now()) - {REFUSALS_GAP} AND CASE
    WHEN cause = 'pooler' THEN NOT EXISTS (
      SELECT FROM pg_stat_activity WHERE usename = 'pgbouncer'
        AND application_name = 'pgbouncer-logins' AND query_start > backend_start + interval '3 s')
    WHEN cause = 'error' THEN current_setting('lc_messages') ~ '^(C|POSIX|en|$)'
      AND last > extract(epoch FROM pg_postmaster_start_time()) + {LASTING_REFUSALS}
    WHEN cause IN ('read_only', 'prepared') THEN to_regrole('pgbouncer') IS NOT NULL
      AND NOT EXISTS (
        SELECT FROM pg_db_role_setting LEFT JOIN pg_authid who ON who.oid = setrole
          LEFT JOIN pg_database place ON place.oid = setdatabase, unnest(setconfig) setting
        WHERE cause = 'read_only' AND setting ~* '^default_transaction_read_only=(on|[ty1])'
          AND (setrole = 0 OR starts_with(name, who.rolname || '@'))
          AND (setdatabase = 0 OR starts_with(reverse(name), reverse('@' || place.datname))))
    WHEN cause = 'missing' THEN datname IS NULL
    WHEN cause = 'database_limit' THEN datconnlimit = 0
    WHEN cause = 'role_limit' THEN rolconnlimit = 0
    WHEN cause IN ('connect', 'closed') THEN NOT datistemplate ELSE rolname IS NOT NULL END
  ORDER BY count DESC) series) AS refusals,
  coalesce(pg_read_file({SOCKET_FOLDER} || '/{DAMAGE_FILE}', 0, 65536, true), '[]')::json
  AS damaged"""

_UNREADABLE_FOLDER = re.compile(r'"pg_(?:wal|tblspc)/[^"]*": .*')

_OWN_REFUSAL = ("pg_hba.conf", "authentication failed", "MULE_INTERNAL", *PASSING_REFUSALS)
"""Why a check may be refused where applications are not: its role, its encoding, or the moment."""

_REVISIT, _REVISIT_COST = 300.0, 3000
"""A database is visited again after so many seconds, and so many times what the last visit took.
If something was found in it, a tenth of that."""

_COLLATIONS_SECONDS = 1.5
"""As `_DATABASES_SECONDS`, for the collations."""

_RECOLLATE, _RECOLLATE_EACH, _RECOLLATE_COST = 30.0, 2.0, 300
"""A database's collations are read again after so many seconds, so many for each database of the
server, and so many times what it took: one may have come into use."""


def member_opener(member: LocalMember) -> SqlOpener:
    """For an agent's own server."""

    @contextmanager
    def opened(database: str) -> Iterator[SqlAsker]:
        with closing(SqlSession(member, dbname=database, crowded=True)) as session:
            yield lambda sql: session.rows(sql)[0][0]

    return opened


def _document(ask: SqlAsker, query: str) -> dict[str, Any]:
    return dict(json.loads(bytes.fromhex(ask(_ENVELOPE.format(query))).decode(errors="replace")))


@dataclass
class CollationReader:
    """Reads how a server sorts, in new sessions.

    It remembers each database until the server's libraries or the recorded versions change.
    """

    _server: dict[str, Any] = field(default_factory=dict)
    _stamps: dict[str, object] = field(default_factory=dict)
    _found: dict[str, dict[str, Any]] = field(default_factory=dict)

    def look(self, opener: SqlOpener) -> dict[str, Any]:
        """What `finish` gives, however long that takes. Raises `OSError`."""
        with opener("postgres") as ask:
            self.begin(ask)
        return self.finish(opener, math.inf)

    def begin(self, ask: SqlAsker) -> None:
        """Begin a look, in a session with the database postgres. Raises `OSError`."""
        server = self._server = _document(ask, COLLATED_DATABASES)
        asked = (one for one in server["databases"] if not one["plain"])
        self._stamps = {one["name"]: (server["libraries"], one["changed"]) for one in asked}
        self._found = {name: one for name, one in self._found.items() if name in self._stamps}
        self.read(ask, "postgres")

    def read(self, ask: SqlAsker, name: str) -> None:
        """Read that database if it is due. After an error, what was found before still counts."""
        began, major = time.monotonic(), self._server["major"]
        if name not in self._stamps or self._due_at(name) > began:
            return
        with suppress(OSError):
            said = _document(ask, summary_query(major))
            said |= _document(ask, differences_query(major)) if said["differs"] else {}
            cost = _RECOLLATE_COST * (time.monotonic() - began)
            due = began + max(_RECOLLATE, _RECOLLATE_EACH * len(self._stamps), cost)
            self._found[name] = {**said, "stamp": self._stamps[name], "due": due}

    def finish(self, opener: SqlOpener, seconds: float) -> dict[str, Any]:
        """The collations that are `differing`, by database, and whether any is `in_use`.

        It reads the remaining databases. After so many `seconds`, the rest stay `unseen`.
        """
        began, server = time.monotonic(), self._server
        locked = {one["name"] for one in server["databases"] if one["locked"]}
        for name in sorted(self._stamps, key=self._due_at):
            is_due = self._due_at(name) <= began and name not in locked
            if is_due and time.monotonic() - began < seconds:
                with suppress(OSError), opener(name) as ask:  # it is being dropped, for example
                    self.read(ask, name)
        found = sorted(self._found.items())
        return {
            "standby": server["standby"],
            "major": server["major"],
            "in_use": any(one["in_use"] for _, one in found),
            "differing": {name: one["differing"] for name, one in found if one.get("differing")},
            "unseen": [name for name in self._stamps if not self._due_at(name)],
        }

    def _due_at(self, name: str) -> float:
        """0 for a database of which nothing valid is known."""
        found = self._found.get(name)
        return found["due"] if found and found["stamp"] == self._stamps[name] else 0.0


@dataclass
class ServerReader:
    """Reads a server's facts. It visits the databases in turn, and remembers their contents.

    A look begins no visit after so many `seconds`. For databases that it has not visited, it has
    the agent's contents, with their `ages`.
    """

    seconds: float = field(default_factory=lambda: _DATABASES_SECONDS)
    _visited_at: dict[str, float] = field(default_factory=dict)
    _contents: dict[str, dict[str, Any]] = field(default_factory=dict)
    _due: dict[str, float] = field(default_factory=dict)
    _unusable: dict[str, str] = field(default_factory=dict)
    _collations: CollationReader = field(default_factory=CollationReader)

    def facts(self, opener: SqlOpener) -> dict[str, Any]:
        """With one session at a time. Raises `OSError` if the server does not tell them."""
        with opener("postgres") as ask:
            found = _document(ask, _SERVER_QUERY)
            self._collations.begin(ask)
            try:
                found.update(_document(ask, _TEMPORARY_QUERY))
            except OSError as error:
                found.update(temporary=[], temporary_error=str(error))
            with suppress(OSError):  # a damaged file
                found.update(_document(ask, _NOTED_QUERY))
            try:
                found.update(_document(ask, _LOST_FOLDERS_QUERY))
            except OSError as error:
                # A mount point may be closed to PostgreSQL, and a disk that has failed is.
                unreadable = _UNREADABLE_FOLDER.search(str(error))
                found["folder_error"] = unreadable[0] if unreadable else ""
            if not found["standby"] and any(slot["logical"] for slot in found["slots"]):
                found.update(_document(ask, _READERS_QUERY))
            of_agent: dict[str, Any] = {}
            if not found["standby"] and any(
                each["used"] and each["name"] not in self._contents for each in found["databases"]
            ):
                with suppress(OSError):  # a damaged file
                    of_agent = _document(ask, _VISITED_QUERY)
            found["subscriptions"] = []
            if found["subscribes"] and not found["standby"]:
                counts = int(found["settings"]["server_version_num"]) >= 150000  # noqa: PLR2004
                query = _SUBSCRIPTIONS_QUERY.replace(
                    "ERRORS", _ERRORS_SINCE_15 if counts else "NULL"
                )
                found.update(_document(ask, query))
        used = [one for one in found["databases"] if one["used"] and one["most"] >= -1]
        names = [] if found["standby"] else [one["name"] for one in used]
        # A login waits for a lock on a catalog whatever lock_timeout says, and keeps its slot.
        locked = {one["name"] for one in used if one["locked"]}
        self._due = {name: self._due.get(name, 0.0) for name in names}
        self._contents = {name: self._contents[name] for name in names if name in self._contents}
        began = time.monotonic()
        due = [name for name in names if self._due[name] <= began and name not in locked]
        # Those that applications use come first, and a few in which something was found. These are
        # due at every look, so all of them would leave no turn to the others.
        busy = {one["database"] for one in found["users"]}
        lent = {
            name: (of_agent["now"] - at, contents)
            for name, (at, contents) in of_agent.get("visited", {}).items()
            if name in due and name not in self._contents and of_agent["now"] - at < A_DAY
        }
        ages = {name: age for name, (age, _) in lent.items()}
        due.sort(key=lambda name: (self._due[name], name not in busy, -ages.get(name, A_DAY)))
        urgent = [name for name in due if _has_findings(self._contents.get(name, {}))]
        urgent = urgent[: _DATABASES_AT_ONCE // 2]
        # What the agent has found may be repaired by now.
        urgent += (name for name, (_, contents) in lent.items() if _has_findings(contents))
        due.sort(key=lambda name: name not in urgent)
        again = [name for name in due if self._due[name]]
        waiting = set(again[max(_DATABASES_AT_ONCE, len(names) // _LOOKS_FOR_ALL) :])
        for name in due:
            if name not in waiting and time.monotonic() - began < self.seconds:
                self._visit(opener, name)
        found["collations"] = self._collations.finish(opener, _COLLATIONS_SECONDS)
        found["unusable"] = {name: self._unusable[name] for name in names if name in self._unusable}
        found["ages"] = {name: age for name, age in ages.items() if name not in self._contents}
        known = {**{name: contents for name, (_, contents) in lent.items()}, **self._contents}
        return {**found, "contents": {name: known.get(name) for name in names}}

    def visited(self) -> dict[str, Any]:
        """The content of `VISITED_FILE`."""
        return {name: (self._visited_at[name], each) for name, each in self._contents.items()}

    def _visit(self, opener: SqlOpener, name: str) -> None:
        began = time.monotonic()
        try:
            with opener(name) as ask:
                self._contents[name] = _contents_of(ask)
                self._visited_at[name] = time.time()
                self._collations.read(ask, name)
        except OSError as error:  # it may be being dropped; what was found before still counts
            if why := SERVERS_WORDS.search(str(error)) and _lasting_refusal(opener, name):
                self._unusable[name] = why
            self._due[name] = began + _REVISIT / (10 if why else 1)
            return
        self._unusable.pop(name, None)
        pause = max(_REVISIT, _REVISIT_COST * (time.monotonic() - began))
        self._due[name] = began + pause / (10 if _has_findings(self._contents[name]) else 1)


def _has_findings(contents: Mapping[str, Any]) -> bool:
    return any(value for key, value in contents.items() if key != "dump_locks")


def _lasting_refusal(opener: SqlOpener, name: str) -> str:
    """Why the server refuses a login to that database, although it takes one to another."""
    try:
        with opener("postgres") as ask:
            databases = _document(ask, COLLATED_DATABASES)["databases"]
    except OSError:
        return ""
    try:
        if any(one["name"] == name and not one["locked"] for one in databases):
            with opener(name) as ask:
                ask("SELECT 1")
    except OSError as error:
        said = SERVERS_WORDS.search(str(error))
        if said and "\ufffd" not in said[1] + name:  # a name in another encoding is not found
            reason = said[1].replace(f'"{name}"', "")
            return "" if any(words in reason for words in _OWN_REFUSAL) else said[1][:300]
    return ""


def _contents_of(ask: SqlAsker) -> dict[str, Any]:
    sequences, after = [], 0
    while after is not None:
        batch = _document(ask, _SEQUENCES_QUERY.format(after=after, share=SEQUENCE_NOTICE))
        sequences += batch["sequences"]
        after = batch["last"]
    uncopied = _document(ask, _UNCOPIED_QUERY)
    exposed = _document(ask, _EXPOSED_QUERY)["exposed"]
    indexes = _document(ask, _INDEXES_QUERY)
    uninstalled = _document(ask, _EXTENSIONS_QUERY)["uninstalled"]
    lists = {"sequences": sequences, "exposed": exposed, "uninstalled": uninstalled}
    locks = _document(ask, f"SELECT ({LOCKED_BY_DUMP}) AS dump_locks")["dump_locks"]
    return {**indexes, **uncopied, **lists, "dump_locks": locks}
