"""The agent's tasks that look after one server: its backups, its sessions and its slots."""

from __future__ import annotations

from pgstead.agent.backups.jobs import SECOND_TASK
from pgstead.agent.backups.repository_names import SECOND
from pgstead.machine import path
from pgstead.modules.agent.tasks import Site, Task
from pgstead.modules.backups.pgbackrest import LOGS, PROGRAM, PROGRAM_SETTINGS, SERVICE
from pgstead.modules.patroni_server.settings import is_logical
from pgstead.modules.patroni_server.timings import server_timings
from pgstead.modules.patroni_server.variables import PatroniServer
from pgstead.timings.worst_case import KERNEL_GIVES_UP

LOST_CLIENTS, LOST_SLOTS, ORPHANS = "lost-clients", "lost-slots", "postgres-orphans"

FORMER_SERVICES = (SERVICE, LOST_CLIENTS, LOST_SLOTS, ORPHANS)
"""A machine has these as services of their own until the first `up` with the agent."""


def backup_task(site: Site) -> Task | None:
    if not any(one.path == PROGRAM for one in site.machine.software.files):
        return None
    return Task(SERVICE, "backups/jobs.py", {"program": [path(PROGRAM), path(PROGRAM_SETTINGS)]})


def second_backup_task(site: Site) -> Task | None:
    first = backup_task(site)
    if first is None or site.stack.backup is None or site.stack.backup.second is None:
        return None
    return Task(SECOND_TASK, "backups/jobs.py", {**first.settings, "repository": SECOND})


def damaged_pages_task(site: Site) -> Task | None:
    if site.context.unreachable or not isinstance(site.variables, PatroniServer):
        return None
    if backup_task(site) is None:
        return None
    return Task("damaged-pages", "backups/left_damage.py", {"logs": path(LOGS)})


def lost_clients_task(site: Site) -> Task | None:
    """It gives a client as long as the keepalives do.

    There is none where those are slower than the kernel itself, where `tcp_user_timeout` does its
    work, or on one computer, where no client's machine can vanish.
    """
    if not isinstance(site.variables, PatroniServer) or site.context.facts.shares_kernel:
        return None
    timings = server_timings(site.variables.postgres)
    seconds = timings.keepalives_idle + timings.keepalives_interval * timings.keepalives_count
    if timings.tcp_user_timeout or seconds >= KERNEL_GIVES_UP:
        return None
    return Task(LOST_CLIENTS, "postgres/lost_clients.py", {"seconds": seconds})


def idle_clients_task(site: Site) -> Task | None:
    """It is worth neither a replaced machine, nor an agent of its own on one computer."""
    if not site.context.is_current or site.context.facts.shares_kernel:
        return None
    return Task("idle-clients", "postgres/idle_clients.py")


def lost_slots_task(site: Site) -> Task | None:
    if not isinstance(site.variables, PatroniServer) or not is_logical(site.variables.postgres):
        return None
    return Task(LOST_SLOTS, "patroni/dropped_slots.py")


def subscribers_task(site: Site) -> Task | None:
    if not site.context.is_current or lost_slots_task(site) is None:
        return None
    return Task("subscribers", "postgres/slot_readers_task.py")


def missing_slots_task(site: Site) -> Task | None:
    if site.context.unreachable or not (subscribers_task(site) or shutdown_task(site)):
        return None
    return _log_task(site, "missing-slots", "postgres/missing_slots.py")


def refused_logins_task(site: Site) -> Task | None:
    if site.context.unreachable:
        return None
    return _log_task(site, "refused-logins", "postgres/refused_logins.py")


def _log_task(site: Site, name: str, program: str) -> Task:
    """A task that searches PostgreSQL's log."""
    service = "patroni" if isinstance(site.variables, PatroniServer) else "postgres"
    log = {"unit": site.units_of(site.machine)[service]}
    if site.context.facts.shares_kernel:
        log = {"file": path(f"/log/{service}.log")}  # `MachinePlaces.log` of the platform
    return Task(name, program, log, reads_journal="unit" in log)


def shutdown_task(site: Site) -> Task | None:
    """In a cluster, Patroni does this work."""
    variables = site.variables
    if isinstance(variables, PatroniServer) or not (variables.logical and site.context.is_current):
        return None
    return Task("shutdown", "postgres/shutdown_task.py", outlives="postgres")


def subscriptions_task(site: Site) -> Task | None:
    """It is worth neither a replaced machine, nor an agent of its own on one computer."""
    if not isinstance(site.variables, PatroniServer) or site.context.unreachable:
        return None
    if site.context.facts.shares_kernel and lost_slots_task(site) is None:
        return None
    return Task("subscriptions", "postgres/subscriptions_task.py")


def orphans_task(site: Site) -> Task | None:
    """Where machines share a kernel, pgstead's own supervisor does its work."""
    facts = site.context.facts
    if not isinstance(site.variables, PatroniServer) or facts.shares_kernel:
        return None
    return Task(ORPHANS, "patroni/orphans.py", {"shared": facts.shares_host})
