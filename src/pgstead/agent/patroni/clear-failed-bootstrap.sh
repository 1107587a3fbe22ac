# clear-failed-bootstrap DATA SETTINGS: removes what a failed first start left.
#
# That is Patroni's copy of the settings, and a cluster on which no server ever ran: a server would
# have written postmaster.opts, which it does once it has its memory and its port (PostgreSQL's
# postmaster.c, `CreateOptsFile`). A copy of another server has none either, but a backup_label. An
# unused cluster is also younger than the file SETTINGS that it was made with, while data that was
# kept from an earlier machine is older.
# shellcheck disable=SC3013 # dash has -nt
rm -f "$1/patroni.dynamic.json"
for folder in "$1" "$1.failed"; do
  if [ "$folder/PG_VERSION" -nt "$2" ] && [ ! -e "$folder/postmaster.opts" ] &&
    [ ! -e "$folder/backup_label" ]; then
    find "$folder" -mindepth 1 -delete
  fi
done
rmdir "$1.failed" 2> /dev/null || :
