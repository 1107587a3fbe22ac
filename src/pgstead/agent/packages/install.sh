# install PACKAGE[=VERSION]...: installs packages; fetches new lists unless PGSTEAD_OFFLINE is set.
. ./apt.sh
[ -n "${PGSTEAD_OFFLINE:-}" ] || patiently apt-get -q update >/dev/null
install_packages "$@"
