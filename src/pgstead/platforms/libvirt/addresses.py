"""Addresses of machines: which are free, and who uses the others."""

from __future__ import annotations

import ipaddress
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress

import libvirt

from pgstead.errors import PlatformError
from pgstead.platforms.libvirt import domains, networks, reservations
from pgstead.platforms.libvirt.connection import Host, HostDown
from pgstead.platforms.libvirt.deployment import Deployment
from pgstead.spec.virtual import span


def allocate(
    deployment: Deployment, machines: Iterable[str], taken: Mapping[str, str]
) -> dict[str, str]:
    """Free addresses from the range in the stack file, or else from the network.

    Raises `PlatformError` where there are too few, or where they cannot be known.
    """
    wanted = list(machines)
    if not wanted:
        return {}
    used = set(taken.values()) | set(used_by_others(deployment, frozenset()))
    for host in deployment.hosts:
        with suppress(HostDown):
            used |= reservations.addresses(host)
    if deployment.settings.gateway:
        used.add(deployment.settings.gateway)
    free = _candidates(deployment, used)
    found = dict(zip(wanted, free, strict=False))
    if len(found) < len(wanted):
        raise PlatformError(
            f"{len(wanted)} machines need addresses, but only {len(found)} are free",
            hint="make platform.addresses a larger range",
        ).about("platform.addresses")
    return found


def _candidates(deployment: Deployment, used: set[str]) -> Iterator[str]:
    """Those of the range, or of the network by the first host that is up. Raises `HostDown`."""
    if deployment.settings.addresses is not None:
        first, last = span(deployment.settings.addresses)
        numbers = range(int(first), int(last) + 1)
        return (one for n in numbers if (one := str(ipaddress.IPv4Address(n))) not in used)
    down: list[HostDown] = []
    for host in deployment.hosts:
        try:
            return _of_host(deployment, host, used)
        except HostDown as error:
            down.append(error)
    raise down[0]


def _of_host(deployment: Deployment, host: Host, used: set[str]) -> Iterator[str]:
    name = host.network or "default"
    own = deployment.settings.networks.get(name)
    if own is not None:
        return networks.own_subnet(own.subnet, own.mode).free(used)
    subnet = None if host.macvtap else networks.subnet(networks.find(host, name))
    if subnet is None:
        what = f"the interface {host.macvtap}" if host.macvtap else f"the network {name}"
        raise PlatformError(
            f"no addresses are known for {what} on {host.name}",
            hint="give platform.addresses a range, e.g. 192.168.1.50-192.168.1.80, and"
            " platform.prefix_length",
        ).about("platform.addresses")
    return subnet.free(used)


def used_by_others(deployment: Deployment, machines: frozenset[str]) -> dict[str, str]:
    """Addresses in use on the hosts, and by whom; those of the given machines are left out."""
    own = {deployment.naming.uuid("domain", machine) for machine in machines}
    found: dict[str, str] = {}
    for host in deployment.hosts:
        try:
            found |= domains.addresses(host, own)
            found |= _leases(host)
        except HostDown:
            continue
    return found


def _leases(host: Host) -> dict[str, str]:
    found = {}
    for network in host.connection.listAllNetworks():
        try:
            leases = network.DHCPLeases() if network.isActive() else []
        except libvirt.libvirtError:
            continue
        for lease in leases:
            who = lease.get("hostname") or lease.get("mac")
            found[str(lease["ipaddr"])] = f"{who}, by DHCP of {network.name()} on {host.name}"
    return found


def occupied(deployment: Deployment, given: Mapping[str, str]) -> dict[str, str]:
    """Which of those machines' addresses others use, in words, by machine."""
    others = used_by_others(deployment, frozenset(given))
    return {
        machine: f"{address} is in use by {others[address]}"
        for machine, address in given.items()
        if address in others
    }
