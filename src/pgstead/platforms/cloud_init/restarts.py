"""Files that keep unattended upgrades from restarting a virtual machine's servers.

Its units have the packages' own names, so the packages' scripts reach them, and needrestart does
after an upgrade of a library: on all machines, in no order.
"""

from __future__ import annotations

from pgstead import agent
from pgstead.machine import File, Machine, OnChange

POLICY = "/usr/sbin/policy-rc.d"
NEEDRESTART = "/etc/needrestart/conf.d/pgstead.conf"

_WHY = "# Written by pgstead: `pgstead upgrade --packages` restarts its servers, one at a time.\n"


def restart_guards(machine: Machine) -> tuple[File, ...]:
    """The files. A restart of what only serves the system, such as chrony, disturbs nobody."""
    names = sorted(one.name for one in machine.software.services if not one.guest_only)
    policy = f"#!/bin/sh\n{_WHY}servers='{' '.join(names)}'\n"
    rule = f"$nrconf{{override_rc}}{{qr(^(?:{'|'.join(names)})\\.service$)}} = 0;\n"
    return (
        File(
            POLICY,
            policy + agent.source("guests/policy-rc.d.sh"),
            mode=0o755,
            on_change=OnChange.RELOAD,
        ),
        File(NEEDRESTART, _WHY + rule, mode=0o644, on_change=OnChange.RELOAD),
    )
