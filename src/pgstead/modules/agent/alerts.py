"""The agent's task that sends the stack's alerts and its heartbeat."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import asdict

from pgstead.agent.alerts.delivery import Recipient
from pgstead.agent.alerts.notifier import EACH_CLUSTER
from pgstead.agent.backups.repository_names import SECOND
from pgstead.agent.daemon.keys import ALERTS_TASK
from pgstead.agent.patroni.lost_slots import LOST
from pgstead.machine import Machine, path
from pgstead.membership import (
    POOLER,
    EtcdMember,
    LoadBalancer,
    PatroniMember,
    StandaloneServer,
)
from pgstead.modules import upgrades
from pgstead.modules.agent.tasks import Site, Task
from pgstead.modules.backups.pgbackrest import PROGRAM, PROGRAM_SETTINGS
from pgstead.modules.base import Context
from pgstead.modules.parts.model import reveal
from pgstead.modules.parts.scripts import call
from pgstead.spec import Stack
from pgstead.spec.backup import limits_by_repository
from pgstead.spec.hosts import HostsPlatform

CHECKS_TASK = "checks"


def checks_task(site: Site) -> Task | None:
    """It finds problems inside the server. Only a recipient of them is worth a new machine."""
    if site.context.unreachable and not (alerts_task(site) and recipient_of(site.stack).listens):
        return None
    return Task(CHECKS_TASK, "alerts/checks_task.py", checks_settings(site.machine, site.machines))


def services_task(site: Site) -> Task | None:
    """It tells the task `alerts` why a server on its host is down. User data has no room for it."""
    if not (alerts_task(site) and checks_task(site)) or site.context.in_user_data:
        return None
    watched = watched_by(site.machine, site.machines)
    beside = (machine for machine in watched if machine.address == site.machine.address)
    units = {machine.name: site.units_of(machine) for machine in beside}
    settings = {"machine": site.machine.name, "units": units}
    return Task("services", "alerts/services_task.py", settings, reads_journal=True)


def checks_settings(machine: Machine, machines: Sequence[Machine]) -> dict[str, object]:
    """What the task on that machine needs to know, as JSON."""
    poolers = []
    for one in watched_by(machine, machines):
        member = one.membership
        if isinstance(member, LoadBalancer | StandaloneServer) and member.pooler_port:
            login = {"host": member.address, "port": str(member.pooler_port), "user": POOLER}
            login["password"] = member.pooler_password
            poolers.append({"machine": one.name, "login": login})
    return {"machine": machine.name, "poolers": poolers}


def alerts_task(site: Site) -> Task | None:
    """Without `alerts`, it only records problems. On one computer, the machine `alerts` sends."""
    context = site.context
    if context.facts.shares_kernel or (site.stack.alerts is None and context.unreachable):
        return None
    hosts = host_names(site.stack, context, site.machines)
    settings = alerts_settings(site.stack, site.machine, site.machines, hosts)
    program = "alerts/sites_task.py" if "other_site" in settings else "alerts/task.py"
    return Task(ALERTS_TASK, program, settings)


def alerts_settings(
    stack: Stack,
    machine: Machine,
    machines: Sequence[Machine],
    hosts: Mapping[str, str] | None = None,
) -> dict[str, object]:
    """What the task on that machine needs to know, as JSON. `hosts` are by machine."""
    files = {one.path for one in machine.software.files}
    backups = None
    if stack.backup is not None and PROGRAM in files:
        program = [path(PROGRAM), path(PROGRAM_SETTINGS)]
        first, *second = limits_by_repository(stack.backup).values()
        backups = {"program": program, "limits": first, **({SECOND: second[0]} if second else {})}
    member = machine.membership
    other = member.other_site if isinstance(member, PatroniMember) else None
    return {
        "stack": stack.name,
        "recipient": recipient_settings(stack),
        "machine": machine.name,
        "machines": [
            _described(each, (hosts or {}).get(each.name)) for each in watched_by(machine, machines)
        ],
        "backups": backups,
        "rollback": call(upgrades.SERVICE, "look") if machine.fallback else None,
        "lost_slots": LOST,
        **({"other_site": other.name} if other else {}),
    }


def heartbeat_warnings(site: Site) -> Iterator[str]:
    """For the first server of a stack in which several clusters would call the same URL."""
    url = recipient_of(site.stack).heartbeat
    if not url or EACH_CLUSTER in url or site.context.facts.shares_kernel:
        return
    callers = {
        machine.name: member.scope if isinstance(member, PatroniMember) else machine.name
        for machine in site.machines
        if isinstance(member := machine.membership, PatroniMember | StandaloneServer)
    }
    names = sorted(set(callers.values()))
    if names[1:] and site.machine.name == next(iter(callers)):
        yield (
            f"{' and '.join(names)} call the same URL in alerts.heartbeat, so it does not show the"
            f" loss of one. Put {EACH_CLUSTER} into it, which each replaces by its name."
        )


def host_names(stack: Stack, context: Context, machines: Sequence[Machine]) -> dict[str, str]:
    """The name of each machine's host in the stack file, on the platform `hosts`."""
    known = stack.platform.hosts if isinstance(stack.platform, HostsPlatform) else {}
    hosts = {host.address: name for name, host in known.items()}
    return {
        machine.name: hosts[place]
        for machine in (machines if hosts else ())
        if (place := context.facts.dns_name(machine.address) or machine.address) in hosts
    }


def recipient_of(stack: Stack) -> Recipient:
    """Where the alerts of a stack go."""
    alerts, platform = stack.alerts, stack.platform
    if alerts is None:
        return Recipient()
    return Recipient(
        alerts.command,
        reveal(alerts.webhook) or None,
        heartbeat=reveal(alerts.heartbeat) or None,
        proxy=platform.http_proxy if isinstance(platform, HostsPlatform) else None,
        alertmanagers=tuple(url.get_secret_value() for url in alerts.alertmanager),
    )


def recipient_settings(stack: Stack) -> dict[str, object]:
    """The recipient as JSON. A stack without Alertmanager keeps the file that it has."""
    settings = asdict(recipient_of(stack))
    if not settings["alertmanagers"]:
        del settings["alertmanagers"]
    return settings


def watched_by(machine: Machine, machines: Sequence[Machine]) -> Iterator[Machine]:
    """The machines that a server's agent looks at: its cluster's, or only its own.

    Where clusters share an etcd or a load balancer, the first of them looks at it.
    """
    own = machine.membership
    if not isinstance(own, PatroniMember):
        yield machine
        return
    members = [one.membership for one in machines if isinstance(one.membership, PatroniMember)]
    for one in machines:
        other, users = one.membership, []
        if isinstance(other, PatroniMember):
            users = [other]
        elif isinstance(other, EtcdMember):
            users = [each for each in members if each.etcd_cluster == other.cluster]
        elif isinstance(other, LoadBalancer):  # it may find its servers by DNS, or name them itself
            users = [each for each in members if each.name in other.members] or members
        if users and (users[0].namespace, users[0].scope) == (own.namespace, own.scope):
            yield one


def _described(machine: Machine, host: str | None) -> dict[str, object]:
    """`https` is a port that shows its certificate."""
    member = machine.membership
    own: dict[str, object] = {}
    if isinstance(member, PatroniMember):
        own = {"kind": "patroni", "name": member.name}
        own |= {"https": member.api_port, "postgres": member.port}
    elif isinstance(member, EtcdMember):
        own = {"kind": "etcd", "https": member.client_port}
    elif isinstance(member, LoadBalancer):
        own = {"kind": "balancer", "port": member.port, "pooler": member.pooler_port}
        own |= {"https": member.statistics_port or member.metrics_port}
        own |= {"statistics": member.statistics_port is not None}
    elif isinstance(member, StandaloneServer):
        own = {"kind": "standalone", "postgres": member.port, "pooler": member.pooler_port}
    if host:
        own["host"] = host
    return {"machine": machine.name, "address": machine.peer_address, **own}
