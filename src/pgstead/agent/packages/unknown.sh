# unknown UPDATE PACKAGE...: prints the packages that no source has.
#
# UPDATE is the text of update-lists.sh. It runs on a temporary folder, and only if the machine's
# own lists lack a package.
set -eu
update=$1
shift
unknown() {
    for name; do
        LC_ALL=C apt-cache policy "$name" | grep -A 2 -Fx "$name:" | grep -q 'Candidate: [0-9]' ||
            echo "$name"
    done
}
[ -n "$(unknown "$@")" ] || exit 0
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
chmod 755 "$folder"
mkdir "$folder/lists"
export APT_CONFIG="$folder/apt.conf"
printf 'Dir::State::Lists "%s/lists"; Dir::Cache "%s";\n' "$folder" "$folder" >"$APT_CONFIG"
sh -c "$update"
unknown "$@"
