# keep-data DATA COPY MARK: makes COPY of hard links and prints it; MARK is in copies' names.
#
# After an interruption, a rerun finds either a part, which it removes, or a copy of the same files.
# A server that still runs needs the WAL that came since.
# shellcheck disable=SC3013 # dash has -ef
set -eu
data=$1 aside=$2 kept=$3
first=$(find "$data" -type f ! -name postmaster.pid -print -quit)
[ -n "$first" ] || { echo "there is none" >&2; exit 1; }
rm -rf -- "$data$kept"*.part
for one in "$data$kept"*; do
  if [ "$one/${first#"$data"/}" -ef "$first" ]; then
    for file in "$data"/pg_wal/*; do
      copy=$one/pg_wal/${file##*/}
      [ ! -f "$file" ] || [ -e "$copy" ] || ln -- "$file" "$copy" || [ ! -e "$file" ]
    done
    printf '%s\n' "$one"
    exit 0
  fi
done
need=$(du -sk -- "$data" | cut -f1)
free=$(df -Pk -- "$data" | awk 'NR == 2 { print $4 }')
if [ "$free" -le "$need" ]; then
  echo "a new copy beside it takes about $need kB, and $free kB are free" >&2
  exit 1
fi
# A server that runs, or keeps failing to start, deletes files that cp has just listed.
tries=1
until said=$(cp -aLl -- "$data" "$aside.part" 2>&1); do
  rm -rf -- "$aside.part"
  [ "$tries" -lt 10 ] || { printf '%s\n' "$said" >&2; exit 1; }
  tries=$((tries + 1))
done
mv -T -- "$aside.part" "$aside"
printf '%s\n' "$aside"
