# remove-units PREFIX TMPFILES RUNTIME: removes a machine's units, tmpfiles.d file and /run folder.
set -eu
rm -f -- /etc/systemd/system/"$1"*.service "$2"
systemctl daemon-reload
systemctl reset-failed "$1*" 2>/dev/null || true
rm -rf -- "$3"
