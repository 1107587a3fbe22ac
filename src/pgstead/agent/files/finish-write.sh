# finish-write PATH PART OWNER MODE SIZE: moves a file of begin-write.sh to its place.
set -eu
part=$2 owner=$3 mode=$4 size=$5
. ./settle.sh
