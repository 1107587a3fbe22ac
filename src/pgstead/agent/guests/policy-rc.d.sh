# policy-rc.d [--quiet] SERVICE ACTION: whether a package's script may start or stop a service.
#
# Installed on virtual machines. Debian's invoke-rc.d and deb-systemd-invoke ask it; 101 forbids.
# PGSTEAD_QUIET is set while pgstead installs, and then no service starts.
[ "$1" != --quiet ] || shift
[ -z "${PGSTEAD_QUIET:-}" ] || exit 101
# In brackets is what invoke-rc.d would not do without a policy, such as start a disabled service.
case $2 in '('*) exit 101 ;; esac
case " ${servers:-} " in *" ${1%.service} "*) exit 101 ;; esac
