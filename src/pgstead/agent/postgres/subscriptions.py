"""Which subscriptions have been through a failover, in which they may have lost rows.

PostgreSQL does not keep when a subscription was made. So a mark notes its oid, and a timeline on
which it lacked nothing. A mark is a replication origin: that is the one catalog that all databases
share, that standbys get, and that takes any name.
"""
# ruff: noqa: S608 - the queries are made of constants

_MARK = "^pgstead_whole_[0-9]+_[0-9]+$"

OUTAGE_MARK = "pgstead_import_closed_"
"""With a Unix time, the mark of an import that has closed the side that took writes."""

# `failovers` are the timelines that did not end with a shutdown checkpoint, or of which that is no
# longer known. Such a record has 114 bytes, no transaction, and 0 as its kind (xlogrecord.h); a
# page's header of 24 bytes may be in its midst.
FAILOVERS = """now AS (
  SELECT ('x' || left(pg_walfile_name(pg_current_wal_lsn()), 8))::bit(32)::int AS timeline
), ends AS (
  SELECT line[1]::int AS ended, line[2]::pg_lsn AS lsn,
    lead(line[1]::int, 1, timeline) OVER (ORDER BY line[1]::int) AS next
  FROM now, regexp_matches(pg_read_file(
    'pg_wal/' || lpad(upper(to_hex(timeline)), 8, '0') || '.history', 0, 1000000, true),
    '^([0-9]+)\\s+([0-9A-F]+/[0-9A-F]+)', 'gn') line
), failovers AS (
  SELECT ended, lsn
  FROM ends, pg_walfile_name_offset(lsn), mod(file_offset, 8192) rest, pg_read_binary_file(
    'pg_wal/' || lpad(upper(to_hex(next)), 8, '0') || substr(file_name, 9),
    greatest(file_offset - 144, 0), 144, true) tail
  WHERE (encode(CASE WHEN rest BETWEEN 1 AND 143
    THEN overlay(tail PLACING '' FROM 145 - rest FOR 24)
    ELSE substr(tail, 25) END, 'hex') ~ '^720{14}.{16}0000') IS NOT TRUE
)"""

# pgstead's own subscriptions are watched elsewhere.
MARKS_QUERY = f"""
WITH {FAILOVERS}, failed AS (SELECT coalesce(max(ended), 0) AS failed FROM failovers), marks AS (
  SELECT roname, split_part(roname, '_', 3)::oid AS oid, split_part(roname, '_', 4)::int AS whole
  FROM pg_replication_origin WHERE roname ~ '{_MARK}'
)
SELECT s.oid, coalesce(whole <= failed, false) AS failed_over, CASE WHEN whole <= failed
  THEN roname ELSE concat_ws('_', 'pgstead_whole', s.oid, timeline) END AS mark
FROM pg_subscription s LEFT JOIN marks USING (oid), now, failed
WHERE NOT starts_with(subname, 'pgstead_')"""

NEEDS_MARKS = f"""
SELECT WHERE NOT pg_is_in_recovery() AND EXISTS (SELECT FROM pg_subscription
  UNION ALL SELECT FROM pg_replication_origin WHERE roname ~ '{_MARK}')"""


def setting_marks(wanted: str, kind: str) -> str:
    """SQL after which the marks that match `kind` are those that the query `wanted` gives."""
    return f"""
SET LOCAL synchronous_commit = local; SET LOCAL statement_timeout = '5s';
SELECT CASE WHEN mark IS NULL THEN pg_replication_origin_drop(roname)::text
  ELSE pg_replication_origin_create(mark)::text END
FROM ({wanted}) wanted
FULL JOIN (SELECT roname FROM pg_replication_origin WHERE roname ~ '{kind}') there ON roname = mark
WHERE mark IS NULL OR roname IS NULL"""


SET_MARKS = setting_marks(MARKS_QUERY, _MARK)

MARK_INHERITED = f"""
SET LOCAL synchronous_commit = local; SET LOCAL statement_timeout = '5s';
WITH {FAILOVERS}
SELECT pg_replication_origin_create(concat_ws('_', 'pgstead_whole', s.oid, ended))
FROM pg_subscription s, (SELECT max(ended) AS ended FROM ends) former
WHERE ended IS NOT NULL AND NOT starts_with(subname, 'pgstead_') AND NOT EXISTS (
  SELECT FROM pg_replication_origin WHERE starts_with(roname, 'pgstead_whole_' || s.oid || '_'))"""
"""Right after a promotion: the subscriptions without a mark were made on the timeline before."""
