"""Whether the addresses of a stack file fit their networks.

What can work with routes that libvirt does not know of only gets a warning.
"""

from __future__ import annotations

from collections.abc import Iterator
from ipaddress import ip_address, ip_network

from pgstead.engine.resource import Resource
from pgstead.errors import SpecError
from pgstead.machine import Machine
from pgstead.platforms.guests.attributes import SOFTWARE
from pgstead.platforms.libvirt import addresses, reservations
from pgstead.platforms.libvirt.connection import Host
from pgstead.platforms.libvirt.deployment import Deployment

_VIRTUAL_IP_KEYS = ("file:/etc/keepalived/keepalived.conf", SOFTWARE)
"""The attributes that change with it; an unreachable machine has only the second."""


def check_interfaces(deployment: Deployment, host: Host, machine: Machine) -> Iterator[str]:
    """Yields warnings. Raises `SpecError`, or `PlatformError` for an incomplete network."""
    for given, nic in zip(machine.guest.nics, deployment.networked(machine, host), strict=True):
        network = ip_network(f"{nic.address}/{nic.prefix_length}", strict=False)
        if nic.gateway is None or ip_address(nic.gateway) in network:
            continue
        if given.gateway is None and given.prefix_length is None:
            raise SpecError(
                f"the address {nic.address} of {machine.name} is outside its network on"
                f" {host.name}, which is that of {nic.gateway}/{nic.prefix_length}",
                hint="choose addresses in it, or another network with prefix_length and gateway",
            ).about("platform.addresses")
        yield f"the gateway {nic.gateway} is outside {network}, so machines cannot reach it"


def check_virtual_ip(deployment: Deployment, host: Host, resource: Resource) -> Iterator[str]:
    """The same for a load balancer's virtual IP. One that is in service holds up no repair."""
    machine, record = resource.body, deployment.recorded().get(resource.address)
    if not (address := reservations.virtual_ip_of(machine)):
        return
    nic = deployment.networked(machine, host)[0]
    network = ip_network(f"{nic.address}/{nic.prefix_length}", strict=False)
    users = {
        **addresses.used_by_others(deployment, frozenset()),
        **dict.fromkeys(nic.dns_servers, "the DNS server"),
        str(nic.gateway): "the gateway",
        str(network.network_address): "the network itself",
        str(network.broadcast_address): "broadcasts",
    }
    if address in users:
        conflict = f"the virtual IP {address} is in use by {users[address]}"
        advice = f"choose a free address in {network}"
        if not record or any(
            record.values.get(key) != resource.values.get(key) for key in _VIRTUAL_IP_KEYS
        ):
            raise SpecError(conflict, hint=advice).about("virtual_ip")
        yield f"{conflict}: {advice}"
    elif ip_address(address) not in network:
        yield f"the virtual IP {address} is outside {network}: clients need a route to it"
    elif address in reservations.addresses(host, but=deployment.naming.reservation_prefix()):
        yield (
            f"somebody else has reserved the virtual IP {address} in DHCP on {host.name}: choose"
            " another one if a guest uses it"
        )
