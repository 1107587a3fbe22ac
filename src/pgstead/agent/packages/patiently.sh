# Defines `patiently COMMAND...`, which repeats a command while it fails for one of apt's locks.
#
# DPkg::Lock::Timeout covers only dpkg's lock, not those of the lists and the downloads, and not the
# scripts that are installed on machines. apt's message names the process that holds the lock.
patiently() (
    said=$(mktemp)
    trap 'cat "$said" >&2; rm -f "$said"' EXIT
    end=$(($(date +%s) + ${PGSTEAD_LOCK_SECONDS:-600}))
    while :; do
        LC_ALL=C.UTF-8 "$@" 2>"$said" && exit
        code=$?
        held=$(grep -m 1 '^E: Could not get lock' "$said") || exit "$code"
        if [ "$(date +%s)" -ge "$end" ]; then
            echo "E: timed out waiting for apt. ${held#E: }" >"$said"
            exit "$code"
        fi
        sleep 2
    done
)
