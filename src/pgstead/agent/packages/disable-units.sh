# disable-units NOTE: disables the inactive units of the packages in NOTE, and deletes NOTE.
#
# Otherwise they would start at the next boot, on ports that pgstead uses.
set -eu
note=$1
[ -e "$note" ] || exit 0
# shellcheck disable=SC2013 # names of packages have no blanks
for name in $(sort -u "$note"); do
    dpkg -L "$name" 2>/dev/null
done | sed -nE 's#^(/usr)?/lib/systemd/system/([^/]*[^@]\.(service|timer))$#\2#p' |
while read -r unit; do
    systemctl is-active -q "$unit" || systemctl disable -q "$unit"
done
rm -f "$note"
