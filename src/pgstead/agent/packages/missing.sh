# missing PACKAGE[=VERSION]...: prints those that are not installed, and all with a version.
for one; do
    name=${one%%=*}
    there=$(dpkg-query -W -f='${db:Status-Status}' "$name" 2>/dev/null) || there=
    [ "$one" = "$name" ] && [ "$there" = installed ] || printf '%s\n' "$one"
done
