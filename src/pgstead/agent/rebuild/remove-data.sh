# remove-data DATA: deletes the data folder, unless PostgreSQL runs in it.
set -eu
if [ -f "$1/postmaster.pid" ] && kill -0 "$(head -n 1 "$1/postmaster.pid")" 2>/dev/null; then
  echo "PostgreSQL runs in it, without Patroni" >&2
  exit 1
fi
# A mount point stays, and is empty then.
rm -rf -- "$1" 2>/dev/null || find "$1" -mindepth 1 -delete
