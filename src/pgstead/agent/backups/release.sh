# release PROGRAM DONE: prints which pgBackRest runs here, or would be installed.
#
# The line is `installed RELEASE`, `available RELEASE`, `system ID VERSION` or `coming`. DONE is empty,
# or the file that exists once pgBackRest has been installed from PostgreSQL's apt repository.
if [ -n "$2" ] && [ ! -e "$2" ]; then
    echo coming
elif said=$("$1" version 2>/dev/null); then
    echo "installed ${said##* }"
elif release=$(LC_ALL=C apt-cache policy pgbackrest | sed -n 's/^  Candidate: \([0-9][0-9.]*\).*/\1/p') &&
    [ -n "$release" ]; then
    echo "available $release"
else
    . /etc/os-release
    echo "system $ID $VERSION_ID"
fi
