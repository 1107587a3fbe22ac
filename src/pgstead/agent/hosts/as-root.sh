# as-root MARK COMMAND...: runs a command of timeout(1) as root.
#
# With a MARK, standard input begins with sudo's password, and is skipped up to the line MARK. A
# timeout is reported as `is_late` in reach/guest.py expects it. Exit code 255 becomes 254, so that
# 255 always means ssh's own failure.
# shellcheck disable=SC2016 # $skip is for the shell behind sudo
mark=$1
shift
export LC_ALL=C.UTF-8
skip='while IFS= read -r line; do [ "$line" != "$0" ] || break; done; exec "$@"'
[ -z "$mark" ] || set -- sh -c "$skip" "$mark" "$@"
if [ "$(id -u)" != 0 ]; then
  if [ -n "$mark" ]; then set -- sudo -S -p "" -- "$@"; else set -- sudo -n -- "$@"; fi
fi
"$@"
code=$?; [ $code = 124 ] && echo pgstead-late >&2
[ $code = 255 ] && code=254
exit $code
