# Begins a script in which packages start and stop no service (policy-rc.d); no arguments.
#
# PGSTEAD_QUIET is for the policy that virtual machines keep (guests/policy-rc.d.sh).
set -eu
export PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
export LANG=C.UTF-8 DEBIAN_FRONTEND=noninteractive NEEDRESTART_SUSPEND=1 PGSTEAD_QUIET=1
. ./patiently.sh
policy=/usr/sbin/policy-rc.d
if ! [ -e "$policy" ]; then
    trap 'rm -f "$policy"' EXIT
    printf '#!/bin/sh\nexit 101\n' >"$policy"
    chmod 0755 "$policy"
fi
