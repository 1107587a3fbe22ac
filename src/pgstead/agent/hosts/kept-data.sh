# kept-data BASE STACK CARD ASIDE MARK: prints the data of removed machines, and old copies.
#
# A machine's folder has the file CARD while the machine exists. ASIDE is the folder for data that
# was moved aside. Old copies have MARK in their names.
set -eu
card=$3 aside=$4 mark=$5
cd "$1/$2" 2>/dev/null || exit 0
for one in */; do
    one=${one%/}
    [ -d "$one" ] || continue
    if [ "$one" = "$aside" ]; then
        for each in "$one"/*; do [ ! -d "$each" ] || echo "$PWD/$each"; done
    elif [ ! -e "$one/$card" ]; then
        # Not lost+found, nor the way to an empty mount point.
        [ -z "$(find "$one" -name lost+found -prune -o ! -type d -print -quit)" ] ||
            echo "$PWD/$one"
    else
        find "$PWD/$one" -xdev -type d -name "*$mark*" -prune
    fi
done
