# install-archive ARCHIVE WHEELS INSTALL PACKAGE...: installs packages that were pushed to a host.
#
# Python packages go to the folder WHEELS. INSTALL is the text of install-files.sh.
set -eu
archive=$1 wheels=$2 install=$3
shift 3
folder=$(dirname "$archive")
trap 'rm -rf "$folder"' EXIT
tar -x -f "$archive" -C "$folder" --no-same-owner
rm "$archive"
if [ -d "$folder/wheels" ]; then
    rm -rf "$wheels"
    mv "$folder/wheels" "$wheels"
    chmod -R a+rX "$wheels"
fi
[ ! -d "$folder/debs" ] || sh -c "$install" install "$folder/debs" "$@"
