# upgrade PACKAGE...: installs the newest versions of those packages that are installed.
. ./quiet.sh
apt-get -q -y -o DPkg::Lock::Timeout=300 \
    -o Dpkg::Options::=--force-confdef -o Dpkg::Options::=--force-confold \
    install --only-upgrade "$@" >/dev/null
