# capacity FOLDER BASE STACK UNIT CGROUPS: prints what the host has, a name and a number on each line.
#
# FOLDER is where the data is or will be. BASE holds the stacks; those besides STACK are counted.
# /proc shows the whole machine. The control groups below CGROUPS have the limits of the service UNIT,
# of the slices above it, and of a container.
set -eu
sed -n 's/^MemTotal: *\([0-9]*\) kB$/memory \1/p' /proc/meminfo
echo "cores $(OMP_NUM_THREADS='' OMP_THREAD_LIMIT='' nproc)"
property() { systemctl show --value -p "$1" -- "$2" || true; }
memory() { awk '/^[0-9]/ { printf "memory %.0f\n", $1 / 1024 }'; }
cores() { xargs | awk '/^[0-9]+ [0-9]/ { printf "cores %.0f\n", $1 / $2 + 0.49 }'; }
{
    # A service that does not run has no control group.
    property MemoryMax "$4" | memory
    group=$(property ControlGroup "$4")
    [ -n "$group" ] || group=$(property ControlGroup "$(property Slice "$4")")
    group=${group:-/system.slice}
    while :; do
        cat "$5$group/memory.max" "$5$group/memory.high" | memory
        cores < "$5$group/cpu.max" || true
        # In cgroup v1, this limit includes those of groups that a container cannot see.
        sed -n 's/^hierarchical_memory_limit //p' "$5/memory$group/memory.stat" | memory
        cat "$5/cpu$group/cpu.cfs_quota_us" "$5/cpu$group/cpu.cfs_period_us" | cores
        case $group in */*) group=${group%/*};; *) break;; esac
    done
} 2>/dev/null
there=$1
while [ ! -d "$there" ]; do there=$(dirname -- "$there"); done
size() { df -Pk -- "$2" | awk -v name="$1" 'NR == 2 { print name, $(NF - 4) }'; }
size disk "$there"
if [ -d "$1/pg_wal" ] && [ "$(stat -Lc %d -- "$1/pg_wal")" != "$(stat -Lc %d -- "$1")" ]; then
    size wal "$1/pg_wal/"
fi
# Virtual disks say that they rotate, whatever is behind them.
if ! systemd-detect-virt --quiet --vm 2>/dev/null; then
    device=$(findmnt -nvo SOURCE --target "$there" | tail -n 1)
    lsblk -dno ROTA -- "$device" 2>/dev/null | awk '{ print "rotating", $1 }'
fi
others=0
for one in "$2"/*/*/machine.json; do
    case $one in "$2/$3"/*) continue;; esac
    [ ! -d "${one%/*}/var/lib/postgresql" ] || others=$((others + 1))
done
echo "others $others"
