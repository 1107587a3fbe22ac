# size MOUNT: prints the bytes of the disk that is mounted there.
set -eu
device=$(findmnt -no SOURCE "$1")
parent=$(lsblk -dno PKNAME "$device")
blockdev --getsize64 "${parent:+/dev/}${parent:-$device}"
