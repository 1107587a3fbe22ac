# stop-units PREFIX: stops and disables the services whose names begin with PREFIX.
#
# The unit files say which there are, whatever the state knows of them.
set -eu
cd /etc/systemd/system
begin=$1
set --
for unit in "$begin"*.service; do
    [ ! -e "$unit" ] || set -- "$@" "$unit"
done
[ $# -eq 0 ] || { systemctl disable -q "$@"; systemctl stop "$@"; }
