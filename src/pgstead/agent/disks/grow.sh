# grow MOUNT: grows the file system to the size of its device.
set -eu
device=$(findmnt -no SOURCE "$1")
case $(findmnt -no FSTYPE "$1") in
    xfs) xfs_growfs "$1" ;;
    btrfs) btrfs filesystem resize max "$1" ;;
    *) resize2fs "$device" ;;
esac
