"""Reservations in the DHCP of libvirt's networks.

Machines have static addresses, and the DHCP range of libvirt's stock network is the whole subnet.
Without a reservation, another guest could get the address of a machine that is off.

A reservation is named after its stack and domain, so an administrator's own is never removed.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import libvirt

from pgstead.machine import Machine
from pgstead.membership import LoadBalancer
from pgstead.platforms.libvirt import domains, metadata, networks
from pgstead.platforms.libvirt.connection import Host
from pgstead.platforms.libvirt.domain_xml import parsed, wires
from pgstead.platforms.libvirt.errors import explained
from pgstead.platforms.libvirt.names import Naming


def missing(host: Host, domain: Any, machine: Machine | None) -> Iterator[tuple[Any, str]]:
    """Each network whose DHCP could give away an address of a machine, with that address."""
    tree = domains.config(domain)
    by_name = {network.name(): network for network in host.connection.listAllNetworks()}
    used = list(zip(wires(tree), metadata.of_tree(tree).get("addresses", ()), strict=False))
    if virtual_ip := virtual_ip_of(machine):
        used += [(wire, virtual_ip) for wire in wires(tree)]
    for wire, address in used:
        network = by_name.get(wire.network)
        subnet = networks.subnet(network) if network else None
        if subnet and subnet.is_dynamic(address) and address not in _names(network):
            yield network, address


def reserve(host: Host, domain: Any, machine: Machine, naming: Naming) -> None:
    """Reserve those addresses of a domain that DHCP could give to another guest."""
    with host.making, explained(f"reservation of the addresses of {domain.name()}", host.name):
        for network, address in missing(host, domain, machine):
            # The virtual address outlives each load balancer, and is released with the stack.
            owner = "virtual" if address == virtual_ip_of(machine) else domain.UUIDString()
            prefix = naming.reservation_prefix(owner)
            name = f"{prefix}-{address.replace('.', '-')}"
            _update(network, libvirt.VIR_NETWORK_UPDATE_COMMAND_ADD_LAST, name, address)


def release(host: Host, prefix: str) -> None:
    """Remove the reservations whose names begin with the prefix."""
    with host.making, explained("release of reserved addresses", host.name):
        for network in host.connection.listAllNetworks():
            for address, name in _names(network).items():
                if name.startswith(prefix):
                    _update(network, libvirt.VIR_NETWORK_UPDATE_COMMAND_DELETE, name, address)


def addresses(host: Host, but: str = "") -> set[str]:
    """The addresses reserved in the host's networks, `but` for those with that prefix of names."""
    with explained("list of networks", host.name):
        return {
            address
            for network in host.connection.listAllNetworks()
            for address, name in _names(network).items()
            if not (but and name.startswith(but))
        }


def virtual_ip_of(machine: Machine | None) -> str | None:
    membership = machine.membership if machine else None
    return membership.virtual_ip if isinstance(membership, LoadBalancer) else None


def _names(network: Any, flags: int = 0) -> dict[str, str]:
    """The names of a network's reservations, by address."""
    entries = parsed(network.XMLDesc(flags)).iterfind("ip/dhcp/host")
    return {entry.get("ip", ""): entry.get("name", "") for entry in entries}


def _update(network: Any, command: int, name: str, address: str) -> None:
    """Change the running network and its stored definition, which `virsh net-edit` lets differ."""
    stored = _names(network, libvirt.VIR_NETWORK_XML_INACTIVE)
    is_release = command == libvirt.VIR_NETWORK_UPDATE_COMMAND_DELETE
    must_store = stored.get(address) == name if is_release else address not in stored
    flags = libvirt.VIR_NETWORK_UPDATE_AFFECT_LIVE if network.isActive() else 0
    if must_store and network.isPersistent():
        flags |= libvirt.VIR_NETWORK_UPDATE_AFFECT_CONFIG
    ips = parsed(network.XMLDesc()).findall("ip")
    index = next(
        number
        for number, ip in enumerate(ips)
        if ip.get("family", "ipv4") == "ipv4" and ip.find("dhcp") is not None
    )
    entry = f"<host name='{name}' ip='{address}'/>"
    network.update(command, libvirt.VIR_NETWORK_SECTION_IP_DHCP_HOST, index, entry, flags)
