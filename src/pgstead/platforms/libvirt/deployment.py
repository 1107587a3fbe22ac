"""One stack on its hosts: what the steps of all of its machines share."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from pgstead.engine.resource import Recorded, Resource
from pgstead.errors import PlatformError
from pgstead.machine import Machine, Nic
from pgstead.platforms.guests.keys import Keys
from pgstead.platforms.guests.records import record_of
from pgstead.platforms.libvirt import domains, metadata, networks, pools, reservations, volumes
from pgstead.platforms.libvirt.connection import Host, Hosts, require_x86, why_no_kvm
from pgstead.platforms.libvirt.drivers import driver_of
from pgstead.platforms.libvirt.names import Naming
from pgstead.platforms.libvirt.networks import Subnet
from pgstead.platforms.libvirt.running_domain import RunningDomain
from pgstead.reach.base import Reach
from pgstead.spec.libvirt import LibvirtPlatform

ReachOf = Callable[[str, str, str, Any], Reach]
"""Gives the way into a machine, from its name, address, first user and domain."""


@dataclass
class Deployment:
    """A stack's settings, names, connections to hosts, SSH keys and ways into machines."""

    settings: LibvirtPlatform
    naming: Naming
    hosts: Hosts
    keys: Keys
    reach_of: ReachOf | None
    recorded: Callable[[], Mapping[str, Recorded]]
    folder: Path = Path()
    """The folder of the stack file."""

    def beside(self, image: str) -> str:
        """An image as the stack file names it: relative paths start at the stack file."""
        if not image.startswith(("./", "../", "~")):
            return image
        return str(self.folder / Path(image).expanduser())

    def host(self, place: Mapping[str, Any]) -> Host:
        """The host that a resource's or a record's place names."""
        return self.hosts.get(str(place["host"]))

    def domain(self, place: Mapping[str, Any]) -> Any:
        """The domain of a machine. Raises `PlatformError` if there is none."""
        return domains.require(self.host(place), str(place["uuid"]), str(place["machine"]))

    def place(self, machine: str) -> Mapping[str, Any]:
        """Where the state says a machine is. Raises `PlatformError` for one that was never made."""
        return record_of(self.recorded(), machine, "host").place

    def locate(self, machine: str) -> tuple[Host, Any]:
        """The host and the domain of a recorded machine. Raises `PlatformError`."""
        place = self.place(machine)
        return self.host(place), self.domain(place)

    def guest(self, resource: Resource) -> RunningDomain:
        """A resource's machine, to work in; its domain must exist."""
        machine: Machine = resource.body
        domain = self.domain(resource.place)
        reach = self.reach(resource.place, domain, machine.guest.admin.user)
        return RunningDomain(machine, self.host(resource.place), domain, reach)

    def reach(self, place: Mapping[str, Any], domain: Any, user: str | None = None) -> Reach | None:
        """The way into a machine, by default as the user that its domain names.

        None where the stack file allows none.
        """
        if self.reach_of is None:
            return None
        user = user or str(metadata.of_domain(domain).get("user") or self.settings.admin.user)
        return self.reach_of(str(place["machine"]), str(place["address"]), user, domain)

    def virt_type(self, host: Host) -> str:
        """What runs machines there. Raises `PlatformError` if KVM is asked for and missing."""
        wanted = driver_of(host).virt_type or self.settings.virt_type
        if wanted not in ("auto", "kvm"):
            return wanted
        missing = why_no_kvm(host)
        if missing is None:
            return "kvm"
        if wanted == "auto":
            return "qemu"
        raise PlatformError(
            f"{host.name} offers no KVM: {missing}",
            hint="set platform.virt_type to qemu: emulation, which is many times slower",
        ).about("platform.virt_type")

    def cpu(self, virt_type: str) -> str:
        """The CPU that guests see."""
        if self.settings.cpu is not None:
            return self.settings.cpu
        return "host-passthrough" if virt_type == "kvm" else "maximum"

    def prepare(self, host: Host) -> None:
        """Create the stack's own networks and pools on a host, unless they exist."""
        if driver_of(host).own_kernel:
            require_x86(host)
        for name, pool in self.settings.pools.items():
            pools.make(host, name, self.naming.uuid("pool", name), pool.path)
        for name, network in self.settings.networks.items():
            uuid = self.naming.uuid("network", name)
            networks.make(host, name, uuid, network.subnet, network.mode)

    def clear(self, host: Host) -> None:
        """Remove the stack's own images, reservations, networks and empty pools."""
        reservations.release(host, self.naming.reservation_prefix())
        volumes.remove_ending(host, self.naming.image_suffix)
        for name in self.settings.networks:
            networks.remove(host, self.naming.uuid("network", name))
        for name in self.settings.pools:
            pools.remove(host, self.naming.uuid("pool", name))

    def networked(self, machine: Machine, host: Host) -> tuple[Nic, ...]:
        """The machine's interfaces, completed with what their libvirt networks define."""
        return tuple(
            self._networked(nic, number, host) for number, nic in enumerate(machine.guest.nics)
        )

    def _networked(self, nic: Nic, number: int, host: Host) -> Nic:
        leads_out = nic.gateway is not None and bool(nic.dns_servers)
        if nic.prefix_length is not None and (leads_out or number > 0):
            return nic
        return _completed(nic, number, None if nic.macvtap else self._subnet(nic, host))

    def _subnet(self, nic: Nic, host: Host) -> Subnet | None:
        """The addresses of a network; for the stack's own, the host need not be asked."""
        given = networks.name_of(host, nic)
        own = self.settings.networks.get(given)
        if own is not None:
            return networks.own_subnet(own.subnet, own.mode)
        return networks.subnet(networks.find(host, given))


def _completed(nic: Nic, number: int, subnet: Subnet | None) -> Nic:
    if nic.prefix_length is None and subnet is None:
        raise PlatformError(
            f"the prefix length of the interface with {nic.address} is not known: its network"
            " on the host has no addresses of its own",
            hint="give prefix_length with the interface, or under platform",
        ).about("platform.prefix_length")
    if subnet is None:
        return nic
    leads_out = subnet.forwards and number == 0
    dns_servers = (subnet.gateway,) if leads_out and subnet.has_dns else ()
    return replace(
        nic,
        prefix_length=nic.prefix_length or subnet.network.prefixlen,
        gateway=nic.gateway or (subnet.gateway if leads_out else None),
        dns_servers=nic.dns_servers or dns_servers,
    )
