# run-as USER COMMAND...: runs a setup command as USER, as the first boot does.
set -eu
export PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
export LANG=C.UTF-8 NEEDRESTART_SUSPEND=1 PGSTEAD_QUIET=1
. ../packages/patiently.sh
. ./as-user.sh
cd /
patiently as_user "$@"
