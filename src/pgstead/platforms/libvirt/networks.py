"""Networks: existing ones, and those that the stack creates."""

from __future__ import annotations

import ipaddress
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import Any
from xml.etree.ElementTree import Element
from xml.sax.saxutils import escape

import libvirt

from pgstead.errors import PlatformError, SpecError
from pgstead.machine import Nic
from pgstead.platforms.libvirt.connection import Host, HostDown
from pgstead.platforms.libvirt.domain_xml import Wire, parsed
from pgstead.platforms.libvirt.errors import explained, there_are
from pgstead.spec.libvirt import LibvirtNetwork


@dataclass(frozen=True, slots=True)
class Subnet:
    """The addresses of a libvirt network."""

    network: ipaddress.IPv4Network
    gateway: str
    forwards: bool
    has_dns: bool = True
    """Whether the host answers DNS queries there, at the gateway's address."""
    dhcp_ranges: tuple[tuple[int, int], ...] = ()

    def free(self, taken: set[str]) -> Iterator[str]:
        """Addresses that neither the host nor anybody else uses; those of DHCP's ranges come last.

        The highest come first, since people usually give the lowest ones by hand.
        """
        addresses = list(self.network.hosts())
        for dynamic in (False, True):
            for text in map(str, reversed(addresses)):
                if text != self.gateway and text not in taken and self.is_dynamic(text) == dynamic:
                    yield text

    def is_dynamic(self, address: str) -> bool:
        """Whether an address is in one of DHCP's ranges."""
        number = int(ipaddress.ip_address(address))
        return any(first <= number <= last for first, last in self.dhcp_ranges)


def find(host: Host, given: str) -> Any:
    """The network of that name or id. Raises `PlatformError` with the existing ones."""
    with explained(f"network {given}", host.name):
        there = host.connection.listAllNetworks()
        for network in there:
            if given in (network.name(), network.UUIDString()):
                return network
        raise PlatformError(
            f"there is no libvirt network {given!r} on {host.name}",
            hint=f"{there_are([each.name() for each in there])}; `platform.networks` has pgstead"
            " make one, macvtap uses an interface of the host",
        ).about("network", "network_name", "network_id", value=given)


def start(host: Host, wires: Iterable[Wire], *, autostart: bool) -> None:
    """Start the networks of those interfaces, with `autostart` also at each boot of the host.

    Debian does neither for its network `default`, and no machine starts without its network.
    """
    names = {wire.network for wire in wires}
    for network in host.connection.listAllNetworks():
        if network.name() not in names:
            continue
        with explained(f"start of the network {network.name()}", host.name):
            try:
                if not network.isActive():
                    network.create()
            except libvirt.libvirtError:
                if not network.isActive():  # Another machine's step may have started it.
                    raise
            if autostart and network.isPersistent() and not network.autostart():
                network.setAutostart(1)


def name_of(host: Host, nic: Nic) -> str:
    """The name or id of the network of an interface that is no macvtap."""
    return nic.network_id or nic.network_name or host.network or "default"


_CLOSED_MODES = {"nat": "is behind NAT", "isolated": "is isolated"}

SHARED_NETWORK = (
    "use a network that bridges to the hosts' LAN (`<forward mode='bridge'/>`), or"
    " platform.macvtap; see docs/libvirt.md"
)


def why_closed(host: Host, name: str, own: Mapping[str, LibvirtNetwork]) -> str:
    """Why only its host can connect to the machines in a network; empty if others can."""
    if name in own:
        return _CLOSED_MODES.get(own[name].mode, "")
    with explained(f"network {name}", host.name):
        forward = parsed(find(host, name).XMLDesc()).find("forward")
    return _CLOSED_MODES.get("isolated" if forward is None else forward.get("mode", "nat"), "")


def check_across_hosts(used: Iterable[tuple[Host, str]], own: Mapping[str, LibvirtNetwork]) -> None:
    """Raise `SpecError` if machines on other hosts cannot reach one of these hosts' networks.

    `own` are the networks that the stack creates. A host that is down is left out.
    """
    for host, name in used:
        try:
            reason = why_closed(host, name, own)
        except HostDown:
            continue
        if not reason and name in own:
            reason = "has the same subnet as its copy on each other host"
        if reason:
            raise SpecError(
                f"the network {name} on {host.name} {reason}, so machines on different hosts"
                " cannot reach each other",
                hint=SHARED_NETWORK,
            ).about("platform.hosts")


def wire(host: Host, nic: Nic) -> Wire:
    """An interface as the host has it. Raises `PlatformError` if its network does not exist."""
    assert nic.mac is not None  # noqa: S101 - `resources.complete` gives every interface one
    if nic.macvtap is not None:
        _check_interface(host, nic.macvtap)
        return Wire(nic.mac, macvtap=nic.macvtap)
    return Wire(nic.mac, network=find(host, name_of(host, nic)).name())


def _check_interface(host: Host, name: str) -> None:
    """Check before a start that an interface exists, where the host can list its interfaces."""
    try:
        found = {each.name() for each in host.connection.listAllInterfaces()}
    except libvirt.libvirtError:
        found = _devices(host)
    if found and name not in found:
        raise PlatformError(
            f"{host.name} has no interface {name!r}",
            hint=there_are(list(found)),
        ).about(value=name)


def _devices(host: Host) -> set[str]:
    try:
        flag = libvirt.VIR_CONNECT_LIST_NODE_DEVICES_CAP_NET
        devices = host.connection.listAllDevices(flag)
        found = (parsed(each.XMLDesc()).findtext("capability/interface") for each in devices)
        return {name for name in found if name}
    except libvirt.libvirtError:
        return set()


def subnet(network: Any) -> Subnet | None:
    """The IPv4 addresses of a network; None if libvirt does not define them."""
    tree = parsed(network.XMLDesc())
    for each in tree.iterfind("ip"):
        if each.get("family", "ipv4") == "ipv4":
            return _subnet(tree, each)
    return None


def own_subnet(cidr: str, mode: str) -> Subnet:
    """The addresses of a network of the stack's own, as `make` creates it."""
    found = ipaddress.IPv4Network(cidr)
    return Subnet(found, str(found.network_address + 1), forwards=mode != "isolated")


def _subnet(tree: Element, ip: Element) -> Subnet:
    address = ip.get("address", "")
    mask = ip.get("prefix") or ip.get("netmask") or _class_of(address)
    found = ipaddress.IPv4Interface(f"{address}/{mask}")
    ranges = [(each.get("start", ""), each.get("end", "")) for each in ip.iterfind("dhcp/range")]
    dhcp_ranges = tuple(
        (int(ipaddress.IPv4Address(first)), int(ipaddress.IPv4Address(last)))
        for first, last in ranges
        if first and last
    )
    forwards = tree.find("forward") is not None
    dns = tree.find("dns")
    has_dns = dns is None or dns.get("enable") != "no"
    return Subnet(found.network, address, forwards, has_dns, dhcp_ranges)


def _class_of(address: str) -> int:
    """The prefix length that libvirt uses where a network gives none: that of its class."""
    first = int(ipaddress.IPv4Address(address)) >> 24
    return 8 if first < 128 else 16 if first < 192 else 24  # noqa: PLR2004 - RFC 791


def make(host: Host, name: str, uuid: str, cidr: str, mode: str) -> None:
    """Create a network of the stack's own, unless it exists. Raises `PlatformError`."""
    with host.making, explained(f"network {name}", host.name):
        for network in host.connection.listAllNetworks():
            if network.name() == name and network.UUIDString() != uuid:
                raise PlatformError(
                    f"the network {name!r} on {host.name} exists and is not this stack's",
                    hint="name it under platform.network to use it, or give yours another name",
                ).about(f"platform.networks.{name}")
            if network.UUIDString() == uuid:
                if not network.isActive():
                    network.create()
                return
        network = host.connection.networkDefineXML(network_xml(name, uuid, cidr, mode))
        network.setAutostart(1)
        network.create()


def network_xml(name: str, uuid: str, cidr: str, mode: str) -> str:
    """The XML of a network without DHCP; the host has its first address."""
    found = ipaddress.IPv4Network(cidr)
    forward = "" if mode == "isolated" else f"<forward mode='{mode}'/>"
    bridge = f"pgs{uuid.replace('-', '')[:10]}"  # 15 characters at most
    return (
        f"<network><name>{escape(name)}</name><uuid>{uuid}</uuid>{forward}"
        f"<bridge name='{bridge}' stp='off' delay='0'/>"
        f"<ip address='{found.network_address + 1}' netmask='{found.netmask}'/></network>"
    )


def remove(host: Host, uuid: str) -> None:
    """Remove a network that the stack created, if it exists."""
    with explained("removal of a network", host.name):
        for network in host.connection.listAllNetworks():
            if network.UUIDString() == uuid:
                if network.isActive():
                    network.destroy()
                network.undefine()
