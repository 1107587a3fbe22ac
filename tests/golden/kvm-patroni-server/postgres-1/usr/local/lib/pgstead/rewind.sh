#!/bin/sh
set -eu
[ $# != 1 ] || exec '@{dir:postgresql}/pg_rewind' "$1"
exec /usr/bin/python3 -IS '@{path:/usr/local/lib/pgstead/before_discard.py}' '@{path:/etc/patroni/hooks.json}' rewind '@{dir:postgresql}/pg_rewind' "$@"
