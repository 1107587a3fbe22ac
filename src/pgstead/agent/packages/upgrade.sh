# upgrade PACKAGE...: installs the newest versions of those packages that are installed.
. ./quiet.sh
patiently apt-get -q -y \
    -o Dpkg::Options::=--force-confdef -o Dpkg::Options::=--force-confold \
    install --only-upgrade "$@" >/dev/null
