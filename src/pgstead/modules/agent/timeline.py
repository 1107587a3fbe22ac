"""The agent's tasks that record what happens, for `pgstead history`."""

from __future__ import annotations

from pgstead.agent.backups.repository_names import SECOND
from pgstead.agent.daemon.keys import TIMELINE_TASK
from pgstead.machine import Machine, path
from pgstead.membership import PatroniMember
from pgstead.modules.agent.tasks import Site, Task
from pgstead.modules.agent.upkeep import backup_task, second_backup_task
from pgstead.modules.backups.pgbackrest import NOTES
from pgstead.modules.base import Facts
from pgstead.spec import Stack
from pgstead.spec.hosts import HostsPlatform


def timeline_task(site: Site) -> Task | None:
    """It is not worth a replaced machine, and OpenStack's user data has no room for it."""
    context = site.context
    own = site.machine.membership
    if context.in_user_data or not context.is_current:
        return None
    servers = {site.machine.name: site.machine}
    if isinstance(own, PatroniMember):
        servers = {
            machine.membership.name: machine
            for machine in site.machines
            if isinstance(machine.membership, PatroniMember)
            and machine.membership.prefix == own.prefix
        }
    places = {
        name: [machine.name, host_of(site.stack, context.facts, machine)]
        for name, machine in servers.items()
    }
    backups = {"": path(NOTES)} if backup_task(site) else {}
    if second_backup_task(site):
        backups[SECOND] = path(f"{NOTES}/{SECOND}")
    return Task(TIMELINE_TASK, "timeline/task.py", {"places": places, "backups": backups})


def writes_task(site: Site) -> Task | None:
    return Task("writes", "timeline/writes.py") if timeline_task(site) else None


def host_of(stack: Stack, facts: Facts, machine: Machine) -> str:
    """The name of its host in the stack file; empty on a platform whose machines share none."""
    hosts = stack.platform.hosts if isinstance(stack.platform, HostsPlatform) else {}
    address = facts.dns_name(machine.address) or machine.address if hosts else ""
    return next((name for name, host in hosts.items() if host.address == address), "")
