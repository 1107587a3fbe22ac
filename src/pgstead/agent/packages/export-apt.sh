# export-apt: prints the architecture, Python's version, and apt's files as a tar in base64.
#
# No arguments. Links are followed: keys are often links to other folders.
cd / || exit
set --
for one in etc/apt/sources.list etc/apt/sources.list.d etc/apt/preferences etc/apt/preferences.d \
    etc/apt/trusted.gpg etc/apt/trusted.gpg.d etc/apt/keyrings usr/share/keyrings \
    var/lib/dpkg/status; do
    [ ! -e "$one" ] || set -- "$@" "$one"
done
dpkg --print-architecture
python3 -c 'import sys; print("%d.%d" % sys.version_info[:2])'
tar -chz "$@" | base64 -w0
