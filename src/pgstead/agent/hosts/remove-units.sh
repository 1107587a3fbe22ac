# remove-units PREFIX TMPFILES RUNTIME NOTE: removes what a machine has outside of its folder.
#
# That is its units and drop-ins, its tmpfiles.d file, its folder in /run, and the note of its disks.
set -eu
rm -f -- /etc/systemd/system/"$1"*.service "$2" "$4"
rm -rf -- /etc/systemd/system/"$1"*.service.d /etc/systemd/system/user.slice.d/*-"$1"weight.conf
rmdir /etc/systemd/system/user.slice.d 2>/dev/null || true
rmdir -- "${4%/*}" "${4%/*/*}" 2>/dev/null || true
systemctl daemon-reload
systemctl reset-failed "$1*" 2>/dev/null || true
rm -rf -- "$3"
