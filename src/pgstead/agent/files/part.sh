# Creates $part, the new file for the path $1: in the same folder, readable for root alone.
#
# Its name does not end like the old one's, so servers that read all of a folder's *.yml or *.conf
# do not see it.
# shellcheck disable=SC2034 # the script that includes this one uses $part
set -eu
umask 022
folder=$(dirname -- "$1")
mkdir -p -- "$folder"
umask 077
part=$(mktemp -- "$folder/.$(basename -- "$1").XXXXXXXX")
