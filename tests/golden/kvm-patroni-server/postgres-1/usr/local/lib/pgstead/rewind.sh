#!/bin/sh
set -eu
[ $# != 1 ] || exec '@{dir:postgresql}/pg_rewind' "$1"
/usr/bin/python3 -IS '@{path:/usr/local/lib/pgstead/before_discard.py}' '@{path:/etc/patroni/hooks.json}' rewind '@{dir:postgresql}/pg_rewind' "$@" --no-sync
cd '@{path:/var/lib/postgresql/data}'
exec sync --file-system . pg_wal/ $(find pg_tblspc -mindepth 1 -maxdepth 1)
