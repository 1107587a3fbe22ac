"""SQL about the subscribers that read a primary's slots.

A subscriber that is not held behind the standbys may read WAL that the next leader never gets. It
then asks that leader for a position beyond the fork, and skips the commits in between. So its slot
has a mark like those of `subscriptions.py`, with a timeline on which it lacked nothing. After a
failover, the mark moves on only once the subscriber has asked for a position before the fork.
"""
# ruff: noqa: S608 - the queries are made of constants

from pgstead.agent.postgres.subscriptions import FAILOVERS, setting_marks

MISSING_SLOTS = "pgstead.missing-slots"
"""In the data, as JSON: when subscribers last asked for slots that do not exist, by their names."""

READ_MARK = "pgstead_read_"
_MARK = f"^{READ_MARK}([0-9]+)_(.+)$"

_SLOTS = """(
  SELECT *, to_jsonb(slot) AS columns,
    current_setting('synchronized_standby_slots', true) <> '' AS holds
  FROM pg_replication_slots slot WHERE slot_type = 'logical' AND NOT temporary
    AND slot_name !~ '^(pgstead_|pg_[0-9]+_sync_)') slots"""

# PostgreSQL writes a slot's file whenever the slot lets go of WAL or of catalog rows.
READERS_QUERY = f"""
WITH {FAILOVERS}, marks AS (
  SELECT roname, part[2] AS slot_name,
    (SELECT min(lsn) FROM failovers WHERE ended >= part[1]::int) AS fork
  FROM pg_replication_origin, regexp_matches(roname, '{_MARK}') part
), readers AS (
  SELECT *, (holds AND columns ->> 'failover' = 'true') IS TRUE AS held, fork IS NOT NULL AND (
    substring(query FROM '(?i)^START_REPLICATION .*? LOGICAL +([0-9A-F]+/[0-9A-F]+)\\M')::pg_lsn
    <= fork) IS NOT TRUE AS doubted
  FROM {_SLOTS} LEFT JOIN marks USING (slot_name) LEFT JOIN pg_stat_activity ON pid = active_pid
)
SELECT slot_name AS name, active, held, doubted,
  CASE WHEN doubted THEN roname
    WHEN NOT held AND (roname IS NOT NULL OR backend_type = 'walsender')
    THEN concat('{READ_MARK}', timeline, '_', slot_name) END AS mark,
  extract(epoch FROM now() - coalesce(backend_start, (columns ->> 'inactive_since')::timestamptz))
    AS tried,
  CASE WHEN age(catalog_xmin) > 0 AND confirmed_flush_lsn < pg_current_wal_lsn()
    THEN extract(epoch FROM now() - greatest(pg_postmaster_start_time(),
      (pg_stat_file('pg_replslot/' || slot_name || '/state', true)).modification))
    ELSE 0 END AS stalled
FROM readers, now"""
"""`tried` are the seconds since a reader came or went, if known. `stalled` are those since the
slot last advanced, if there is something to read."""

SET_READ_MARKS = setting_marks(
    f"SELECT DISTINCT mark FROM ({READERS_QUERY}) readers WHERE mark IS NOT NULL", _MARK
)


def doubting_all(timeline: int) -> str:
    """SQL for when commits of that timeline may be lost, which even a held subscriber has read."""
    return f"""
SET LOCAL synchronous_commit = local;
SELECT pg_replication_origin_create('{READ_MARK}{timeline}_' || slot_name) FROM {_SLOTS} WHERE NOT
  EXISTS (SELECT FROM pg_replication_origin WHERE (regexp_match(roname, '{_MARK}'))[2] = slot_name)
"""


UNFLAGGED_QUERY = f"""
SELECT slot_name FROM {_SLOTS} WHERE holds AND columns ->> 'failover' = 'false'
  AND columns ->> 'invalidation_reason' IS NULL"""
"""The slots whose subscribers the server would hold back if they had the flag `failover`."""

# A standby's WAL sender has no database, and so reads no settings of roles.
GIVE_SUBSCRIBERS_TIME = f"""
SET LOCAL synchronous_commit = local; SET LOCAL statement_timeout = '5s';
DO $$ BEGIN IF EXISTS (SELECT FROM {_SLOTS}, pg_settings WHERE name = 'wal_sender_timeout'
    AND source = 'configuration file' AND current_setting('wal_sender_timeout')::interval
      BETWEEN '1ms' AND '59s')
  THEN ALTER ROLE ALL SET wal_sender_timeout = '60s'; END IF; END $$"""
"""Subscribers get PostgreSQL's default, since one is silent while it applies a transaction."""
