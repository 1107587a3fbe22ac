"""Install packages on a host, once for all of its machines, and leave its own services alone."""

from __future__ import annotations

import threading

from pgstead.machine import File, Package
from pgstead.platforms.guests.installation import INSTALL, SECONDS, as_words
from pgstead.platforms.guests.running_machine import RunningMachine
from pgstead.platforms.hosts import offline_packages
from pgstead.platforms.hosts.deployment import Deployment
from pgstead.waiting import waiting_for

NO_MAIN_CLUSTER = File(
    "/etc/postgresql-common/createcluster.d/pgstead.conf",
    "# Written by pgstead, which makes clusters itself.\ncreate_main_cluster = false\n",
    mode=0o644,
)
"""Has Debian's packages create no PostgreSQL cluster of their own, beside the user's settings."""

LEFT_ALONE = File(
    "/etc/needrestart/conf.d/pgstead.conf",
    "# Written by pgstead: `pgstead upgrade --packages` restarts its servers, one at a time.\n"
    "$nrconf{override_rc}{qr(^pgstead_)} = 0;\n",
    mode=0o644,
)
"""Keeps needrestart from restarting servers after an upgrade of their libraries, maybe all at once.

Ubuntu has it by default; on other hosts it may be installed later.
"""

_LACKING = """
for one; do
    name=${one%%=*}
    there=$(dpkg-query -W -f='${db:Status-Status}' "$name" 2>/dev/null) || there=
    [ "$one" = "$name" ] && [ "$there" = installed ] || printf '%s\\n' "$one"
done
"""
"""Prints the packages that are not there, and those that are wanted in a certain version."""

# What a package starts with the system would be there after the next boot, on ports that pgstead
# uses. The note keeps the names for a run that comes after an interrupted one.
_ALONE = """set -eu
note=$1
shift
mkdir -p "$(dirname "$note")"
for one; do printf '%s\\n' "${one%%=*}"; done >>"$note"
"""
_SWITCH_OFF = """set -eu
note=$1
[ -e "$note" ] || exit 0
for name in $(sort -u "$note"); do
    dpkg -L "$name" 2>/dev/null
done | sed -nE 's#^(/usr)?/lib/systemd/system/([^/]*[^@]\\.(service|timer))$#\\2#p' |
while read -r unit; do
    systemctl is-active -q "$unit" || systemctl disable -q "$unit"
done
rm -f "$note"
"""


def prepare(deployment: Deployment, host: str) -> None:
    """Install what the machines of a host need; the first one that asks does it for all."""
    with deployment.guard:
        lock = deployment.preparing.setdefault(host, threading.Lock())
    with lock:
        if host in deployment.prepared:
            return
        here = [
            one for one in deployment.machines.values() if deployment.host_at(one.address) == host
        ]
        wanted = dict.fromkeys(
            package for one in here if one.guest.install for package in one.software.packages
        )
        if here and wanted:
            _install(deployment, host, deployment.guest(here[0]), list(wanted))
        if here:
            deployment.guest(here[0]).way.push(LEFT_ALONE)
        deployment.prepared.add(host)


def _install(
    deployment: Deployment, name: str, host: RunningMachine, packages: list[Package]
) -> None:
    folder = f"{deployment.settings.folder}/{deployment.stack}"
    note = f"{folder}/new-packages"
    lacking = host.run(["sh", "-c", _LACKING, "lacking", *as_words(packages)]).stdout.split()
    if lacking:
        host.way.push(NO_MAIN_CLUSTER)
        host.run(["sh", "-c", _ALONE, "note", note, *lacking])
    if deployment.settings.packages == "push":
        offline_packages.push(deployment, name, host, lacking)
    elif lacking:
        count = "1 package" if len(lacking) == 1 else f"{len(lacking)} packages"
        with waiting_for(f"{count} to be installed", SECONDS):
            host.install(INSTALL, "install", *lacking, timeout=SECONDS)
    host.run(["sh", "-c", _SWITCH_OFF, "off", note])
