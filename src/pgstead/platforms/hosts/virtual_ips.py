"""Refuse a virtual IP that somebody else has: both would answer, and take each other's clients."""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from ipaddress import ip_address

from pgstead import agent
from pgstead.agent.hosts.address_holders import HERE
from pgstead.engine.resource import Resource
from pgstead.errors import PlatformError
from pgstead.machine import Machine
from pgstead.membership import LoadBalancer
from pgstead.modules.postgres_load_balancer.virtual_ip import CONFIGURATION, router_id
from pgstead.platforms.hosts.deployment import Deployment
from pgstead.platforms.hosts.neighbours import neighbours_on
from pgstead.platforms.hosts.places import recorded_places

_KEY = f"file:{CONFIGURATION}"
_SECONDS = 30.0


def refusals(
    deployment: Deployment, resources: Iterable[Resource]
) -> Mapping[str, tuple[str, ...]]:
    """By the load balancers' names. The hosts are asked only about an address that may be new."""
    sharing: dict[str, list[Resource]] = {}
    for resource in resources:
        member = resource.body.membership
        if isinstance(member, LoadBalancer) and member.virtual_ip and not resource.refused:
            sharing.setdefault(member.virtual_ip, []).append(resource)
    found: dict[str, tuple[str, ...]] = {}
    for address, balancers in sharing.items():
        machines = [resource.body for resource in balancers]
        if any(_is_unchanged(deployment, resource) for resource in balancers):
            continue
        try:
            if not _is_own(deployment, address, machines):
                reasons = tuple(dict.fromkeys(_conflicts(deployment, address, machines)))
                found |= {machine.name: reasons for machine in machines}
        except PlatformError:  # it may be this stack's, and the plan reports that host anyway
            continue
    return found


def _is_unchanged(deployment: Deployment, resource: Resource) -> bool:
    record = deployment.recorded().get(resource.address)
    return record is not None and record.values.get(_KEY) == resource.values.get(_KEY)


def _is_own(deployment: Deployment, address: str, machines: Sequence[Machine]) -> bool:
    """By keepalived's files, which outlive a lost state; also of load balancers that leave."""
    balancers = (record for record in deployment.recorded().values() if _KEY in record.values)
    recorded = (record.place for record in balancers if "host" in record.place)
    for place in (*map(deployment.place, machines), *recorded):
        way = deployment.on_host(deployment.login_of(place))
        text = way.read(recorded_places(deployment.stack, place).of(CONFIGURATION))
        if re.search(rf"virtual_ipaddress {{[^}}]*\s{re.escape(address)}[\s/]", text or ""):
            return True
    return False


def _conflicts(deployment: Deployment, address: str, machines: Sequence[Machine]) -> Iterator[str]:
    advice = "choose another virtual_ip"
    hosts = {deployment.host_at(machine.address): machine.address for machine in machines}
    others = {
        (other.stack, theirs)
        for host in hosts
        for other in neighbours_on(deployment, host)
        for theirs in other.virtual_ips
    }
    for stack, theirs in sorted(others):
        if ip_address(theirs) == ip_address(address):
            yield f"the virtual IP {address} belongs to the stack {stack}: {advice}"
            return
        if (":" in theirs, router_id(theirs)) == (":" in address, router_id(address)):
            yield (
                f"the virtual IP {address} ends in the same number as {theirs} of the stack"
                f" {stack}, so both would have the same id in VRRP: {advice}"
            )
    host, own = next(iter(hosts.items()))
    probe = agent.command("hosts/address_holders.py", address, own)
    done = deployment.on_host(deployment.login(host)).run(probe, timeout=_SECONDS)
    if done.code == 0 and (holders := json.loads(done.stdout)):
        names = ", ".join(f"host {host}" if holder == HERE else holder for holder in holders)
        yield f"the virtual IP {address} is in use by {names}: free it there, or {advice}"
