# write PATH OWNER MODE SIZE <CONTENT: replaces a file in one step, or not at all.
. ./part.sh
trap 'rm -f -- "$part"' EXIT
owner=$2 mode=$3 size=$4
cat > "$part"
. ./settle.sh
