# remove-command CARDS STACK MACHINE COMMAND: removes a machine from pgstead-host.
#
# The COMMAND itself goes with the host's last machine.
set -eu
rm -rf -- "${1:?}/${2:?}/${3:?}"
rmdir -- "$1/$2" "$1" 2>/dev/null || true
[ -d "$1" ] || rm -f -- "$4"
