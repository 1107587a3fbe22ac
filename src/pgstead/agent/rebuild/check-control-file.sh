# check-control-file PROGRAMS DATA: prints what is wrong with pg_control, if there is any data.
[ -n "$(ls -A -- "$2" 2>/dev/null)" ] || exit 0
said=$(LC_ALL=C "$1/pg_controldata" "$2" 2>&1) || { printf '%s\n' "$said" | tail -n 1; exit; }
printf '%s\n' "$said" | grep -m1 'does not match'
