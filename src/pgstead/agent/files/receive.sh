# receive PATH SHA256 <CONTENT: writes a file of any size, if its checksum is right.
set -eu
mkdir -p "$(dirname "$1")"
trap 'rm -f "$1.part"' EXIT
cat >"$1.part"
if ! echo "$2  $1.part" | sha256sum --check --status; then
    echo "it arrived incomplete" >&2
    exit 1
fi
mv -f "$1.part" "$1"
