# export-apt: prints the architecture, Python's version, and apt's files as a tar in base64.
#
# No arguments. Links are followed: keys are often links to other folders. The sources may name
# keys and lists of mirrors anywhere. The output holds the passwords of archives.
cd / || exit
named=$(cat etc/apt/sources.list etc/apt/sources.list.d/*.list etc/apt/sources.list.d/*.sources \
    2>/dev/null | sed 's/#.*//' | tr -s ' \t,=:[]' '\n' | sed -n 's#^//*##p' | sort -u)
set -f --
for one in etc/apt/sources.list etc/apt/sources.list.d etc/apt/preferences etc/apt/preferences.d \
    etc/apt/trusted.gpg etc/apt/trusted.gpg.d etc/apt/auth.conf etc/apt/auth.conf.d \
    var/lib/dpkg/status; do
    [ ! -e "$one" ] || set -- "$@" "$one"
done
for one in $named; do
    [ ! -f "$one" ] || set -- "$@" "$one"
done
dpkg --print-architecture
python3 -c 'import sys; print("%d.%d" % sys.version_info[:2])'
tar -chz --hard-dereference -- "$@" | base64 -w0
