# Defines `install_packages PACKAGE...`, which installs without touching services.
#
# A version may be an older one. A file that pgstead wrote is never replaced by a package's own.
. ./quiet.sh
install_packages() {
    patiently apt-get -q -y \
        -o Dpkg::Options::=--force-confdef -o Dpkg::Options::=--force-confold \
        --allow-downgrades install "$@" >/dev/null
}
