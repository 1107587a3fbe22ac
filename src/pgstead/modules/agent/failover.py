"""The agent's tasks that replace a failed leader, and that keep a member able to take over."""

from __future__ import annotations

from pgstead.connection import host_port
from pgstead.machine import Package, Software, path
from pgstead.membership import LoadBalancer, PatroniMember
from pgstead.modules.agent.tasks import Site, Task
from pgstead.modules.patroni_server.machine import FOLDER, has_watchdog, patroni_program
from pgstead.modules.patroni_server.settings import is_logical, is_strict, own_roles
from pgstead.modules.patroni_server.variables import PatroniServer
from pgstead.timings.fast_failover import obstacle
from pgstead.timings.settings import Settings

COLLATIONS_TASK = "collations"


def failover_task(site: Site) -> Task | None:
    """Only where it can act; on one computer, the sentinel does this work."""
    variables, context = site.variables, site.context
    if not isinstance(variables, PatroniServer) or context.facts.shares_kernel:
        return None
    patroni = variables.patroni
    members = context.patroni_members[patroni.namespace, patroni.scope]
    agent = variables.agent_timings
    if obstacle(Settings(replication=patroni.replication(len(members)), agent=agent)):
        return None
    role = next(role for role in own_roles(variables.postgres) if role.replication)
    replicator = {"user": role.name, "password": role.password}
    settings = {"stall": float(agent.stall), "replicator": replicator, "roster": roster(site)}
    tools = Software(packages=(Package("nftables"), Package("iproute2")))
    return Task(
        "failover", "failover/watch.py", settings, tools, filters=True, precedes_patroni=True
    )


def succession_task(site: Site) -> Task | None:
    """On one computer, `pgstead failover` is at hand."""
    variables = site.variables
    if not isinstance(variables, PatroniServer) or site.context.facts.shares_kernel:
        return None
    if not is_strict(variables.patroni) or len(_members(site)) == 1:
        return None
    return Task("succession", "failover/succession_task.py", {"roster": roster(site)})


def lease_task(site: Site) -> Task | None:
    """Skip it if it would replace the machine, or start an agent on `local` only for this."""
    variables, context = site.variables, site.context
    if not isinstance(variables, PatroniServer) or not context.is_current:
        return None
    if context.facts.shares_kernel and not is_logical(variables.postgres):
        return None
    balancers = [
        host_port(balancer.address, balancer.statistics_port)
        for balancer in balancers_of(site)
        if balancer.statistics_port
    ]
    settings = {"balancers": balancers}
    return Task("lease", "load_balancer/lease_task.py", settings) if balancers else None


def balancers_of(site: Site) -> list[LoadBalancer]:
    """Those that name this member, or that know their servers by DNS only."""
    own = site.machine.membership
    assert isinstance(own, PatroniMember)  # noqa: S101 - by its variables
    names = {site.machine.name, own.name}
    return [
        balancer
        for balancer in (machine.membership for machine in site.machines)
        if isinstance(balancer, LoadBalancer)
        and (not balancer.members or names.intersection(balancer.members))
    ]


def readiness_task(site: Site) -> Task | None:
    if not isinstance(site.variables, PatroniServer) or site.context.facts.shares_kernel:
        return None
    program = patroni_program(site.machine)
    settings: dict[str, object] = {
        "patroni": program,
        "configuration": path(FOLDER),
        "roster": roster(site),
    }
    is_required = site.variables.patroni.watchdog_mode == "required"
    if is_required and has_watchdog(site.variables, site.context) and not site.context.unreachable:
        settings["needs_watchdog"] = True
    return Task("readiness", "failover/readiness.py", settings)


def collations_task(site: Site) -> Task | None:
    """On one computer, all members sort with the same libraries."""
    member = site.machine.membership
    if not isinstance(member, PatroniMember) or site.context.facts.shares_kernel:
        return None
    # Patroni reads its files in the alphabet's order, so the tags of every other one win.
    settings = {"file": path(f"{FOLDER}/0-collations.yml"), "may_lead": not member.never_leads}
    return Task(COLLATIONS_TASK, "postgres/collations_task.py", settings, precedes_patroni=True)


def roster(site: Site) -> dict[str, object]:
    """The members of the machine's cluster, for `agent.failover.proof.roster_from`."""
    members = _members(site)
    return {
        "addresses": {member.name: address for address, member in members.items()},
        "never_lead": [member.name for member in members.values() if member.never_leads],
    }


def _members(site: Site) -> dict[str, PatroniMember]:
    """By the address at which the others reach them."""
    own = site.machine.membership
    assert isinstance(own, PatroniMember)  # noqa: S101 - by its variables
    return {
        machine.peer_address: machine.membership
        for machine in site.machines
        if isinstance(machine.membership, PatroniMember) and machine.membership.prefix == own.prefix
    }
