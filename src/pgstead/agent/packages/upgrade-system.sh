# upgrade-system [OPTION...]: upgrades all packages, with new ones such as a kernel; removes none.
. ./quiet.sh
dpkg --force-confdef --force-confold --configure -a >/dev/null 2>&1 || true # after an interruption
patiently apt-get -q -y \
    -o Dpkg::Options::=--force-confdef -o Dpkg::Options::=--force-confold \
    --with-new-pkgs "$@" upgrade >/dev/null
