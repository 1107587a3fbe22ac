"""The agent's task that fences a silent leader through its standbys."""

from __future__ import annotations

from pgstead.machine import Package, Software
from pgstead.modules.agent.tasks import Site, Task
from pgstead.modules.patroni_server.variables import PatroniServer
from pgstead.timings.fast_failover import obstacle
from pgstead.timings.settings import Settings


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
    packages = (Package("nftables"), Package("iproute2")) if variables.install_dependencies else ()
    settings = {"stall": float(agent.stall)}
    return Task("failover", "failover/watch.py", settings, Software(packages), filters=True)
