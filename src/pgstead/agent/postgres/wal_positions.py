"""SQL about the WAL that a server has."""

# A file's name ends with the upper half of its position, and its number within that half.
SLOT_LACKS_WAL = (
    "restart_lsn - '0/0' < (select min("
    " ('x' || substr(name, 9, 8))::bit(32)::int8 * 4294967296"
    " + ('x' || substr(name, 17, 8))::bit(32)::int8 * size)"
    " from pg_catalog.pg_ls_waldir() where name ~ '^[0-9A-F]{24}$')"
)
"""For a row of pg_replication_slots: `wal_status` does not know of WAL that a standby never had."""
