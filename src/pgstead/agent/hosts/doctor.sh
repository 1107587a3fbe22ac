# doctor FOLDER: prints the release, its name, memory, free bytes in FOLDER, time zone and time.
#
# Then comes a line with the owner and the path of FOLDER, and of each folder above it.
set -eu
. /etc/os-release
echo "$ID ${VERSION_ID:-}"
echo "$PRETTY_NAME"
sed -n 's/^MemTotal: *\([0-9]*\) kB$/\1/p' /proc/meminfo
there=$1
while [ ! -d "$there" ]; do there=$(dirname -- "$there"); done
df -PB1 -- "$there" | awk 'NR == 2 { print $4 }'
date +%Z%z
date +%s.%N
there=$(realpath -- "$there")
while [ "$there" != / ]; do
    stat -c '%U %n' -- "$there"
    there=$(dirname -- "$there")
done
