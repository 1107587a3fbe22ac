"""Check before anything changes that each connection pooler gets a PgBouncer that may run."""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from pathlib import Path

from pgstead import agent
from pgstead.engine.plan import Plan
from pgstead.errors import MissingSoftware, PlatformError
from pgstead.machine import Machine, Package, binary
from pgstead.modules.pooler.pgbouncer import FIXED, FROM_POSTGRESQL, SERVICE
from pgstead.operations.planning.preflight import changing_machines
from pgstead.operations.session import Session
from pgstead.parallel import together
from pgstead.platforms.guests import packages
from pgstead.reach.local import LocalReach
from pgstead.run import tail
from pgstead.spec.hosts import HostsPlatform

_HOSTS_OWN_RUNS = ("sh", "-c", "systemctl is-active --quiet pgbouncer.service")
"""The package of a PgBouncer that is the host's own is not replaced."""


def check_poolers(session: Session, plan: Plan) -> None:
    """Raise `MissingSoftware` if a machine that changes has or would get a vulnerable PgBouncer.

    Virtual machines can tell once they exist.
    """
    asked = {
        one.name: one
        for one in changing_machines(session, plan)
        if any(service.name == SERVICE for service in one.software.services)
    }
    found = together(partial(_unfit, session), asked)
    if lines := [f"{name}: {words}" for name, words in found.items() if words]:
        advice = (
            "install it (`apt-get install pgbouncer`), or name one in platform.binaries.pgbouncer"
            if session.facts.shares_kernel
            else "on Debian, `apt-get install pgbouncer` with the security updates has it;"
            " on Ubuntu, set `package_source: postgresql` in `pooler`; one that the host runs"
            " itself is yours to upgrade"
        )
        raise MissingSoftware(
            "the connection pooler needs a PgBouncer without known vulnerabilities:\n  "
            + "\n  ".join(lines),
            hint=f"Nothing was changed. It needs {FIXED}: {advice}.",
        )


def _unfit(session: Session, machine: Machine) -> str:
    """What is wrong with the machine's PgBouncer, in words; maybe empty."""
    settings = session.stack.platform
    hosts = settings if isinstance(settings, HostsPlatform) else None
    installs = Package(SERVICE) in machine.software.packages and not session.facts.shares_kernel
    pushed = hosts is not None and hosts.packages == "push"  # the host has no lists of packages
    update = agent.source("packages/update-lists.sh") if installs and not pushed else ""
    try:
        words = agent.command("pooler/unfit.sh", binary("pgbouncer"), update)
        proxy = packages.through(hosts.http_proxy if hosts else None)
        reach = session.platform.reach(machine.name)
        if isinstance(reach, LocalReach):  # a new machine has no folder yet
            reach = replace(reach, folder=Path("/"))
        is_replaced = any(command.name == FROM_POSTGRESQL for command in machine.software.setup)
        if is_replaced and (hosts is None or reach.run(_HOSTS_OWN_RUNS).code != 0):
            return ""
        done = reach.run([*proxy, *words], timeout=packages.LIST_SECONDS)
        problem = tail(done.stderr) if done.code else None
    except PlatformError as error:
        problem = error.message
    if problem is not None:
        session.warn(f"{machine.name}: could not check its PgBouncer: {problem}")
        return ""
    match done.stdout.split():
        case ["installed", release]:
            return f"{release} is installed"
        case ["available", release]:
            return f"its package sources have {release}"
    return ""
