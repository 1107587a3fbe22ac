# system-id PROGRAMS DATA: prints the system identifier that is in the WAL.
#
# Behind the 24 bytes of its first page's header (PostgreSQL's xlog_internal.h) a WAL file has the
# id of its cluster. Files that wait for later use hold no valid record: the newest one that does
# counts.
# shellcheck disable=SC2010 # only names of hexadecimal digits pass
for one in $(ls -r -- "$2/pg_wal" | grep -xE '[0-9A-F]{24}'); do
  "$1/pg_waldump" -n 1 "$2/pg_wal/$one" 2>/dev/null | grep -q . || continue
  od -An -tu8 -j24 -N8 -- "$2/pg_wal/$one"
  break
done
