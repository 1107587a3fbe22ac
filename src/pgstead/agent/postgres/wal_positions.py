"""SQL about the WAL that a server has."""

COPIED_AT = "pgstead.copied"
"""In data that was copied from a backup: the leader's timeline and position at that time."""

UNPROVED_AT = "pgstead.unproved"
"""In the data of a member with slots that was promoted with a possible loss: its timeline then."""

# A file's name ends with the upper half of its position, and its number within that half.
SLOT_LACKS_WAL = (
    "restart_lsn - '0/0' < (select min("
    " ('x' || substr(name, 9, 8))::bit(32)::int8 * 4294967296"
    " + ('x' || substr(name, 17, 8))::bit(32)::int8 * size)"
    " from pg_catalog.pg_ls_waldir() where name ~ '^[0-9A-F]{24}$')"
)
"""For a row of pg_replication_slots: `wal_status` does not know of WAL that a standby never had."""

SLOTS_QUERY = f"""
SELECT slot_name AS name, slot_type = 'logical' AS logical, active, safe_wal_size AS safe,
  coalesce(wal_status = 'lost' OR {SLOT_LACKS_WAL}, slot_type = 'logical') AS lost,
  CASE WHEN NOT pg_is_in_recovery() THEN pg_current_wal_lsn() - restart_lsn END AS kept,
  greatest(age(xmin), age(catalog_xmin), 0) AS age
FROM pg_replication_slots WHERE NOT temporary ORDER BY 1"""  # noqa: S608 - a constant
"""The slots, the bytes of WAL `kept` for each, and how many more it is `safe` from being lost."""
