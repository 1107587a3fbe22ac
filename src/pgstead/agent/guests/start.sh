# start COMMAND...: runs a command in the same surroundings on every machine.
#
# sudo keeps a stricter umask of the login's, with which the servers' users could not read what root
# installs for them. `python3 -c` imports from the current folder. A full root disk must not take
# the temporary files away: /tmp has to have 64 MiB, and 2000 inodes if it counts them.
umask 022
cd / || exit
has_room() { [ $# != 4 ] || [ $(($1 * $2 >= 67108864 && ($3 >= 2000 || $4 == 0))) = 1 ]; }
# shellcheck disable=SC2046 # four numbers
has_room $(stat -f -c '%a %S %d %c' "${TMPDIR:-/tmp}" 2>/dev/null) || export TMPDIR=/dev/shm
exec "$@"
