# Renames $part, which must have $size bytes, to the path $1, with $owner and $mode.
# shellcheck disable=SC2154 # the script that includes this one sets them
[ "$(stat -c %s -- "$part")" = "$size" ] || { echo "its content did not arrive whole" >&2; exit 1; }
chown -- "$owner" "$part"
chmod -- "$mode" "$part"
sync -- "$part"
mv -fT -- "$part" "$1"
