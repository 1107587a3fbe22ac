# follow-archive.sh SCRIPT DATA REPOSITORY PLACEHOLDER FILE...
# Puts files of the archive into the pg_wal of a running standby, whose own restore_command gives no history.
# PostgreSQL looks for later timelines number by number, so a history that is missing gets the placeholder.
set -eu
umask 077
script=$1 placeholder=$4 part=pg_wal/pgstead.part
cd "$2"
export PGSTEAD_REPOSITORY="$3"
shift 4
for name; do
    status=0
    strict=own /bin/sh "$script" get "$name" "$part" || status=$?
    case $status:$name in
    0:*) ;;
    1:*.history) [ ! -e "pg_wal/$name" ] || continue; echo "$placeholder" > "$part" ;;
    *) echo "the archive does not give $name" >&2 && exit 1 ;;
    esac
    sync "$part"
    mv "$part" "pg_wal/$name"
done
