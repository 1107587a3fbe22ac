# wal-files DATA: prints the names in the folder of the WAL.
ls -- "$1/pg_wal"
