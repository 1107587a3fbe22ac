# install PACKAGE[=VERSION]...: installs packages; fetches new lists unless PGSTEAD_OFFLINE is set.
. ./apt.sh
[ -n "${PGSTEAD_OFFLINE:-}" ] || apt-get -q -o DPkg::Lock::Timeout=300 update >/dev/null
install_packages "$@"
