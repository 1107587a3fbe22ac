# note-new NOTE PACKAGE[=VERSION]...: adds the packages' names to NOTE, for disable-units.sh.
#
# The file keeps the names for a run that follows an interrupted one.
set -eu
note=$1
shift
mkdir -p "$(dirname "$note")"
for one; do printf '%s\n' "${one%%=*}"; done >>"$note"
