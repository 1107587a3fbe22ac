# kernel: prints a line NAME=VALUE for each setting that platforms/hosts/kernel.py judges.
# A host may lack any of these.
exec 2> /dev/null
for name in panic_on_oom oom_kill_allocating_task overcommit_memory swappiness zone_reclaim_mode \
  dirty_background_bytes dirty_background_ratio; do
  echo "vm.$name=$(cat "/proc/sys/vm/$name")"
done
sed -nE 's/^(CommitLimit|Hugetlb|Hugepagesize|HugePages_Total|SwapTotal): *([0-9]+).*/\1=\2/p' /proc/meminfo
# The shared memory of each PostgreSQL that runs, as ranges of addresses.
echo "shared_memory=$(grep -lx postgres /proc/[0-9]*/comm | sed 's/comm$/maps/' |
  xargs -r grep -hE ' rw-s .* /(dev/zero|anon_hugepage) ' | awk '!seen[$5]++ { printf "%s ", $1 }')"
echo "transparent_hugepage=$(cat /sys/kernel/mm/transparent_hugepage/enabled)"
echo "clocksource=$(cat /sys/devices/system/clocksource/clocksource0/current_clocksource)"
echo "shm=$(df -PB1 /dev/shm | awk 'NR == 2 { print $2 }')"
echo "postgres_uid=$(id -u postgres)"
systemd-analyze cat-config systemd/logind.conf | tr -d ' \t' | grep '^RemoveIPC='
if systemctl is-active --quiet systemd-oomd &&
  systemctl show -p ManagedOOMSwap -p ManagedOOMMemoryPressure -- -.slice system.slice | grep -q =kill; then
  echo systemd-oomd=kill
fi
if systemd-detect-virt --quiet --container; then echo container=yes; fi
