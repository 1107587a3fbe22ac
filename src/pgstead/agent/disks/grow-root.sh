# grow-root: grows the system's partition and file system to the disk's size; no arguments.
#
# growpart exits with 1 if there is nothing to grow.
set -eu
device=$(findmnt -no SOURCE /)
parent=$(lsblk -no PKNAME "$device")
number=$(cat "/sys/class/block/$(basename "$device")/partition")
code=0
growpart "/dev/$parent" "$number" || code=$?
[ "$code" -le 1 ]
set -- /
. ./grow.sh
