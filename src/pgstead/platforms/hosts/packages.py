"""Install packages on a host, once for all of its machines, and leave its own services alone."""

from __future__ import annotations

import threading

from pgstead import agent
from pgstead.agent.common.units import counted
from pgstead.machine import File, Package
from pgstead.platforms.guests.installation import SECONDS, as_words
from pgstead.platforms.guests.packages import await_apt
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
    lacking = host.run(agent.command("packages/missing.sh", *as_words(packages))).stdout.split()
    if lacking:
        await_apt(host.way, name)
        host.way.push(NO_MAIN_CLUSTER)
        host.run(agent.command("packages/note-new.sh", note, *lacking))
    if deployment.settings.packages == "push":
        offline_packages.push(deployment, name, host, lacking)
    elif lacking:
        count = counted(len(lacking), "package")
        with waiting_for(f"{count} to be installed", SECONDS):
            host.install(agent.source("packages/install.sh"), "install", *lacking, timeout=SECONDS)
    host.run(agent.command("packages/disable-units.sh", note))
