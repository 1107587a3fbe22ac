# condition FOLDER LINES: prints disk space, memory, kept data and WAL, and fatal errors in the log.
#
# The WAL and tablespaces may have disks of their own. A folder that is being copied again does not
# exist for a while: its parent is on the same disk. PostgreSQL's own log files are there only if
# `logging_collector` is on.
folder=$1
there=$folder
while [ ! -d "$there" ]; do there=$(dirname -- "$there"); done
for one in "$there" "$there"/pg_wal/ "$there"/pg_tblspc/*/; do
  [ -d "$one" ] || continue
  printf 'disk %s %s\n' "$(stat -f -c '%a %f %b %S %d %c' -- "$one")" "$(stat -c %m -- "$one")"
done
sed -n 's/^\(MemTotal\|MemAvailable\): *\([0-9]*\) kB$/\1 \2/p' /proc/meminfo
for one in "$folder".kept-* "$folder"/member.kept-*; do
  [ ! -d "$one" ] || printf 'kept %s\n' "$one"
done
for one in "$folder".discarded-wal/*/about.json; do
  [ ! -f "$one" ] || printf 'discarded %s\n' "${one%/*}"
done
[ -r "$folder/current_logfiles" ] || exit 0
log=$(sed -n 's/^stderr //p' "$folder/current_logfiles" 2>/dev/null)
case $log in '') exit 0;; /*) ;; *) log=$folder/$log;; esac
tail -n "$2" -- "$log" 2>/dev/null | grep -aE '(FATAL|PANIC):|LOG: +(database system is ready|started streaming)|^the archive does not give' | sed 's/^/log /'
exit 0
