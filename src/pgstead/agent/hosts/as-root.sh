# as-root MARK COMMAND...: runs a command of timeout(1) as root.
#
# With a MARK, standard input begins with sudo's password, and is skipped up to the line MARK.
# sudo-rs 0.2.5 swallows what follows the password, so it gets a pipe with nothing else, and the
# command opens the real input again. A timeout is reported as `is_late` in reach/guest.py expects
# it. Exit code 255 becomes 254, so that 255 always means ssh's own failure.
# shellcheck disable=SC2016 # these texts are for other shells
mark=$1
shift
export LC_ALL=C.UTF-8
skip='while IFS= read -r line; do [ "$line" != "$0" ] || break; done; exec "$@"'
apart='IFS= read -r line; printf "%s\n" "$line" | sudo -S -p "" -- sh -c "$0" "/proc/$$/fd/0" "$@"'
[ -z "$mark" ] || set -- sh -c "$skip" "$mark" "$@"
if [ "$(id -u)" = 0 ]; then
  "$@"
elif [ -z "$mark" ]; then
  sudo -n -- "$@"
elif sudo --version </dev/null 2>&1 | grep -q '^sudo-rs'; then
  cat - | sh -c "$apart" 'exec "$@" <"$0"' "$@"
else
  sudo -S -p "" -- "$@"
fi
code=$?; [ $code = 124 ] && echo pgstead-late >&2
[ $code = 255 ] && code=254
exit $code
