# Starts PostgreSQL with settings on a scratch data folder, for clusters/postgres/trial.py.
#
#   sh trial.sh BIN MODE <SETTINGS
#
# SETTINGS are postgresql.conf, a line `#pg_hba.conf`, and pg_hba.conf. MODE `values` has them read
# only, `start` has a server start with them and as little memory as possible: without a port, in
# a folder of its own, archiving nothing.
# Writes what the machine has and PostgreSQL needs, then `refused` or `started`, and the server's
# own words; exits with 0. Any other exit code says that nothing could be found out.
# shellcheck disable=SC2317 # a trap calls it
umask 077
export LC_ALL=C.UTF-8
bin=$1 mode=$2
cd / || exit 1
scratch=$(mktemp -d "${TMPDIR:-/tmp}/pgstead-trial.XXXXXXXX") || exit 1
data=$scratch/data

leave() {
    trap '' HUP INT PIPE TERM
    [ ! -e "$data/postmaster.pid" ] || "$bin/pg_ctl" stop -s -m immediate -D "$data" >/dev/null 2>&1
    rm -rf -- "$scratch"
}
trap leave EXIT
trap 'exit 1' HUP INT PIPE TERM

refused() {
    echo refused
    head -c 20000 "$scratch/log"
    exit 0
}

cat >"$scratch/all" || exit 1
sed '/^#pg_hba.conf$/,$d' "$scratch/all" >"$scratch/postgresql.conf" || exit 1
sed '0,/^#pg_hba.conf$/d' "$scratch/all" >"$scratch/pg_hba.conf" || exit 1

"$bin/postgres" -C port -D "$scratch" -c log_line_prefix= >/dev/null 2>"$scratch/log" || refused
[ "$mode" = start ] || exit 0

"$bin/initdb" --no-sync --auth=reject --encoding=UTF8 --locale=C -D "$data" >"$scratch/out" 2>&1 || {
    cat "$scratch/out" >&2
    exit 1
}
grep -v '^archive_library ' "$scratch/postgresql.conf" >"$data/postgresql.conf"

asked() { "$bin/postgres" -C "$1" -D "$data" -c log_line_prefix= 2>"$scratch/log"; }
if needed=$(asked shared_memory_size); then
    echo "memory $needed"
elif grep -q 'parameter "shared_memory_size"' "$scratch/log"; then
    # Versions 13 and 14 do not know it; what is left out is small. In blocks of 8 kB.
    echo "memory $(($(asked shared_buffers) / 128))"
else
    refused
fi
echo "pages $(asked shared_memory_size_in_huge_pages)"
echo "huge $(asked huge_pages)"
sed -n 's/^\(MemTotal\|HugePages_Total\): *\([0-9]*\).*/\1 \2/p' /proc/meminfo

rm -f -- "$scratch/log"

quiet="-c listen_addresses= -c port=1 -c unix_socket_directories=$scratch -c unix_socket_group="
quiet="$quiet -c hba_file=$scratch/pg_hba.conf -c ssl=off"
quiet="$quiet -c shared_buffers=1MB -c huge_pages=off -c restart_after_crash=off"
quiet="$quiet -c archive_command=/bin/false"
quiet="$quiet -c logging_collector=off -c log_destination=stderr -c log_line_prefix="
quiet="$quiet -c log_min_messages=warning -c lc_messages=C"
"$bin/pg_ctl" start -s -w -t 30 -D "$data" -l "$scratch/log" -o "$quiet" >/dev/null 2>&1 || refused
echo started
grep -A1 -E '^WARNING: .*(invalid value for parameter|invalid configuration parameter)' "$scratch/log"
exit 0
