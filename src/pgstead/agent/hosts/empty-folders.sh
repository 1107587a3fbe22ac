# empty-folders DATA: adds the folders that PostgreSQL needs even when they are empty.
#
# Up to pgstead 0.4.0, `destroy` removed them from the data that it kept.
set -eu
[ -s "$1/global/pg_control" ] || exit 0
cd "$1"
umask 077
mkdir -p pg_commit_ts pg_dynshmem pg_logical/mappings pg_logical/snapshots pg_multixact/members \
    pg_notify pg_replslot pg_serial pg_snapshots pg_stat pg_stat_tmp pg_subtrans pg_tblspc pg_twophase
