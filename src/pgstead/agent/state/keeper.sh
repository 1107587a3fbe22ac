# keeper FOLDER VERB [TOKEN EPOCH SECONDS HOLDER STALE...]: keeps a copy of a state, and its lock.
#
# It is shell, since a new host has no Python before the first `up`. `read` only reads. `lock`,
# `renew` and `put` take the lock for SECONDS, unless somebody else holds it whose token is not
# among the STALE ones, or has had it with this EPOCH or a later one. `put` then stores standard
# input. `release` ends the lock, and `remove` deletes the copy too. Without a TOKEN they do so
# whoever holds the lock. VERB:NUMBER means a further lock of that number, without a copy.
#
# Prints "EPOCH TOKEN held|expired|released HOLDER", then the copy: all of it for `read` and `lock`,
# else its first line. Time is the machine's uptime, so nobody's clock matters.
#
# On a full disk it needs no new block and no new inode. The lock is one short line, which is
# overwritten in place. A copy is written into a spare file with room to grow, which then changes
# places with the copy before it.
set -eu
umask 077
folder=$1 verb=$2 mine=${3:-} wanted=${4:-0} seconds=${5:-0} who=${6:-}
shift $(($# < 6 ? $# : 6))
lock=lock
case $verb in *:*) lock=lock.${verb#*:} verb=${verb%:*} ;; esac
case $verb in lock | renew | put) mkdir -p -- "$folder" ;; esac
if [ ! -d "$folder" ]; then
    echo "0 - released"
    exit 0
fi
cd -- "$folder"
if [ "$verb" = put ]; then
    copy=$(cat)
    # Its last line is the checksum of the others.
    sum=$(printf '%s\n' "$copy" | sed -n 1,2p | sha256sum)
    [ "$sum" = "$(printf '%s\n' "$copy" | tail -n 1)  -" ] ||
        { echo "the copy did not arrive whole" >&2 && exit 1; }
fi
exec 9<.
flock -w 20 9
read -r boot </proc/sys/kernel/random/boot_id
# A container has its host's boot, but a first process of its own.
boot=$boot/$(cut -d ' ' -f 22 /proc/1/stat 2>/dev/null || true)
IFS=. read -r now _ </proc/uptime
epoch=0 token=- booted=- until=0 holder=
[ ! -s "$lock" ] || read -r epoch token booted until holder <"$lock"
standing=held
[ "$booted" = "$boot" ] && [ "$now" -lt "$until" ] || standing=expired
[ "$until" != 0 ] || standing=released

overwrite() {
    printf '%s\n' "$2" | dd of="$1" bs=64K iflag=fullblock conv=notrunc,fsync status=none
}

# btrfs overwrites in place only with the attribute C, which new files inherit, and not in a file so
# short that it is stored with the metadata.
note() {
    if [ ! -e "$lock" ]; then
        chattr +C . 2>/dev/null || true
        overwrite "$lock" "$(printf '0 - - 0\n%4000s' '')"
    fi
    overwrite "$lock" "$epoch $token $boot $until $holder"
}

# Any truncation gives up the room behind the end of the file.
fill_spare() {
    size=$((${#copy} + 1))
    true >>state.spare || return
    [ "$(stat -c %s state.spare)" -le $size ] || truncate -s $size state.spare || return
    fallocate --keep-size --length $((2 * size + 1048576)) state.spare 2>/dev/null || true
    overwrite state.spare "$copy"
}

finish_swap() {
    [ -e state.former ] || return 0
    [ -e state ] || mv state.spare state
    mv state.former state.spare
}

may_lock() {
    if [ "$token" = "$mine" ]; then
        [ $standing != released ]
        return
    fi
    [ "$wanted" -gt "$epoch" ] || return 1
    [ $standing = held ] || return 0
    for stale; do [ "$stale" != "$token" ] || return 0; done
    return 1
}

finish_swap # of a command that was killed
case $verb in
lock | renew | put)
    if may_lock "$@"; then
        epoch=$wanted token=$mine until=$((now + seconds)) holder=$who standing=held
        note
        if [ "$verb" = put ]; then
            fill_spare
            if [ -e state ]; then mv state state.former; else mv state.spare state; fi
            finish_swap
            sync .
            # The former copy may open with a former passphrase.
            fill_spare 2>/dev/null || true
        fi
    fi
    ;;
release | remove)
    if [ "$token" = "$mine" ] || [ -z "$mine" ]; then
        until=0 standing=released
        [ "$verb" != remove ] || rm -f state
        if [ -e state ] || [ "$lock" != lock ]; then
            note
        else
            rm -f state.* lock lock.*
            rmdir -- "$folder" "${folder%/*}" 2>/dev/null || true
        fi
    fi
    ;;
esac
printf '%s %s %s %s\n' "$epoch" "$token" "$standing" "$holder"
if [ -f state ] && [ "$lock" = lock ]; then
    case $verb in read | lock) cat state ;; *) head -n 1 state ;; esac
fi
