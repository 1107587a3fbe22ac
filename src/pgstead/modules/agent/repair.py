"""The agent's task `repair`: damaged standbys, and disks that are full of WAL."""

from __future__ import annotations

from pgstead.machine import path
from pgstead.membership import PatroniMember
from pgstead.modules.agent.tasks import Site, Task
from pgstead.modules.backups.pgbackrest import PROGRAM, PROGRAM_SETTINGS
from pgstead.modules.parts.scripts import python

PATIENCE = 60
"""Seconds for which a server must be down before it is repaired: Patroni has its turn first."""

_JOURNAL = (
    *("journalctl", "--quiet", "--no-pager", "--output=short-iso-precise", "--lines=400"),
    "--unit={units}patroni.service",
)


def repair_task(site: Site) -> Task | None:
    """On the platform local, `up` is at hand. OpenStack's user data has no room for the task."""
    context = site.context
    return None if context.facts.shares_kernel or context.in_user_data else repairs(site)


def repairs(site: Site) -> Task | None:
    """The task on any platform. A standalone server without backups has nothing to repair."""
    is_member = isinstance(site.machine.membership, PatroniMember)
    has_backups = any(one.path == PROGRAM for one in site.machine.software.files)
    if not (is_member or has_backups):
        return None
    program = [python(site.context.facts), "-IS", path(PROGRAM), path(PROGRAM_SETTINGS)]
    settings = {
        "machine": site.machine.name,
        "patience": PATIENCE,
        "log": _JOURNAL if is_member else None,
        "backups": program if has_backups else None,
    }
    return Task("repair", "repair/task.py", settings, reads_journal=is_member)
