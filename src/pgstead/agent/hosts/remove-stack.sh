# remove-stack BASE STACK CARD ASIDE MARK FATE NO_MAIN LEFT_ALONE: removes what machines shared.
#
# The first five arguments are those of kept-data.sh, which prints what remains. If FATE is
# `delete`, the data goes too. The files NO_MAIN and LEFT_ALONE go with the host's last stack.
set -eu
base=$1 stack=$2 card=$3 aside=$4 fate=$6 no_main=$7 left_alone=$8
has_files() { [ -n "$(find "$1/" -name lost+found -prune -o ! -type d -print -quit 2>/dev/null)" ]; }
if [ -d "$base/$stack" ]; then
    rm -rf -- "$base/$stack/new-packages" "$base/$stack/.wheels"
    if [ "$fate" = delete ] && ! ls "$base/$stack"/*/"$card" >/dev/null 2>&1; then
        # Mount points stay.
        rm -rf -- "${base:?}/${stack:?}" 2>/dev/null || find "$base/$stack" ! -type d -delete
    else
        # PostgreSQL does not start without the empty folders in its data.
        for folder in "$base/$stack/$aside"/* "$base/$stack"/* "$base/$stack"; do
            has_files "$folder" || find "$folder" -xdev -depth -type d -empty -delete 2>/dev/null || true
        done
    fi
fi
rmdir -- "/run/pgstead/$stack" /run/pgstead 2>/dev/null || true
if ! has_files "$base"; then
    for file in "$no_main" "$left_alone"; do
        # Another stack may be in another folder.
        ! ls /etc/systemd/system/pgstead_*.service >/dev/null 2>&1 || break
        rm -f -- "$file"
        folder=$(dirname -- "$file")
        [ ! -d "$folder" ] || dpkg-query -S "$folder" >/dev/null 2>&1 ||
            rmdir -p --ignore-fail-on-non-empty -- "$folder"
    done
    rmdir -- "$base" 2>/dev/null || true
fi
. ./kept-data.sh
