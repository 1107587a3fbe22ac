"""Addresses of machines: which are free, and who uses the others."""

from __future__ import annotations

import ipaddress
from collections.abc import Iterable, Iterator, Mapping

from pgstead.errors import PlatformError
from pgstead.platforms.openstack import servers
from pgstead.platforms.openstack.catalog import FoundPort, Subnet
from pgstead.platforms.openstack.deployment import Deployment
from pgstead.spec.virtual import span


def allocate(
    deployment: Deployment, machines: Iterable[str], taken: Mapping[str, str]
) -> dict[str, str]:
    """Free addresses of the platform's subnet. Raises `PlatformError` where there are too few."""
    wanted = list(machines)
    if not wanted:
        return {}
    subnet = _subnet(deployment)
    used = {*taken.values(), subnet.gateway}
    used |= {one for port in _on(deployment, subnet) for one in port.addresses}
    free = (one for one in _candidates(deployment, subnet) if one not in used)
    found = dict(zip(wanted, free, strict=False))
    if len(found) < len(wanted):
        raise PlatformError(
            f"{len(wanted)} machines need addresses, but only {len(found)} of the subnet"
            f" {subnet.name} are free",
            hint="make its allocation pools or platform.addresses larger, or name another subnet",
        ).about("platform.addresses")
    return found


def _subnet(deployment: Deployment) -> Subnet:
    network = deployment.catalog.network(deployment.settings.network)
    return deployment.catalog.subnet(network, deployment.settings.subnet)


def _on(deployment: Deployment, subnet: Subnet) -> list[FoundPort]:
    return [port for port in deployment.catalog.ports if port.network == subnet.network]


def _candidates(deployment: Deployment, subnet: Subnet) -> Iterator[str]:
    """The range of the stack file, in its order; or else the subnet's pools, from their ends.

    The cloud itself assigns addresses from the beginning of a pool, so one at the end is less
    likely to be taken between a plan and its apply.
    """
    if deployment.settings.addresses is not None:
        first, last = span(deployment.settings.addresses)
        numbers: Iterable[int] = range(int(first), int(last) + 1)
        yield from (str(ipaddress.IPv4Address(one)) for one in numbers)
        return
    for start, end in reversed(subnet.pools):
        numbers = range(int(ipaddress.IPv4Address(end)), int(ipaddress.IPv4Address(start)) - 1, -1)
        yield from (str(ipaddress.IPv4Address(one)) for one in numbers)


def occupied(deployment: Deployment, given: Mapping[str, str]) -> dict[str, str]:
    """Which of those machines' addresses others use, in words, by machine.

    Only ports with something connected count: others may be named in a stack file. A stack
    whose machines are in no network of the platform's own is not checked.
    """
    try:
        subnet = _subnet(deployment)
    except PlatformError:
        return {}
    others = {
        address: port
        for port in _on(deployment, subnet)
        if port.device and deployment.naming.port_of(port.description) is None
        for address in port.addresses
    }
    clashes = {name: others[one] for name, one in given.items() if one in others}
    # A port of the project that a stack file names is connected to the stack's own server.
    own = {one.id for one in servers.of_stack(deployment).values()} if clashes else set()
    return {
        machine: f"{given[machine]} is in use by the port {port.name or port.id} of"
        f" {port.owner or 'something'}"
        for machine, port in clashes.items()
        if port.device not in own
    }


def check(subnet: Subnet, address: str, machine: str) -> None:
    """Raise `PlatformError` for an address outside of the subnet."""
    if ipaddress.IPv4Address(address) not in subnet.cidr:
        raise PlatformError(
            f"{machine} has the address {address}, which is not in {subnet.cidr}, the subnet"
            f" {subnet.name} that its port is made on",
            hint="set its `ip` to an address of that subnet: pgstead chooses addresses in the"
            " platform's own subnet only",
        ).about("ip", value=address)
