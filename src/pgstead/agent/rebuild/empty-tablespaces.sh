# empty-tablespaces DATA: deletes what the tablespaces of that data hold, unless PostgreSQL runs.
set -eu
if [ -f "$1/postmaster.pid" ] && kill -0 "$(head -n 1 "$1/postmaster.pid")" 2>/dev/null; then
  echo "PostgreSQL runs in it, without Patroni" >&2
  exit 1
fi
rm -rf -- "$1"/pg_tblspc/*/PG_*
