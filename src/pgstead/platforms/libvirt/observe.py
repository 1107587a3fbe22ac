"""Observe machines: their domains, disks and interfaces, and their software."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import replace
from typing import Any

from pgstead.engine.resource import Observed, Recorded, Resource, Unknown, Value
from pgstead.errors import PgsteadError, PlatformError
from pgstead.platforms.base import Digest, Found
from pgstead.platforms.guests import attributes
from pgstead.platforms.guests.observe import GuestLook, Values
from pgstead.platforms.libvirt import data, domains, metadata, reservations, resources, volumes
from pgstead.platforms.libvirt.connection import Host, HostDown
from pgstead.platforms.libvirt.data import DATA
from pgstead.platforms.libvirt.deployment import Deployment
from pgstead.platforms.libvirt.domain_xml import parsed, wired, wires
from pgstead.platforms.libvirt.errors import explained
from pgstead.platforms.libvirt.names import Naming
from pgstead.reach.base import Reach

KIB_PER_MIB = 1024

USES = (("os", ""), (DATA, ""), ("seed", ".iso"))
"""The uses of a machine's own volumes, and how their names end."""


def observe(deployment: Deployment, target: Resource | Recorded, digest: Digest) -> Observed:
    """One machine; Unknown where its host is down."""
    known = deployment.recorded().get(target.address)
    # It stays on the host where it was created.
    is_wanted = isinstance(target, Resource)
    place = known.place if is_wanted and known and known.place.get("host") else target.place
    try:
        host = deployment.host(place)
        domain = domains.find(host, str(place["uuid"]))
        if domain is None:
            return None
        with explained(f"state of {place['domain']}", host.name):
            return _Look(deployment, domain, target, known, place).present(digest)
    except PlatformError as error:
        return Unknown(error.message, down=isinstance(error, HostDown))


class _Look(GuestLook):
    """A look at one machine that has a domain."""

    no_access = "reach: none"

    def __init__(
        self,
        deployment: Deployment,
        domain: Any,
        target: Resource | Recorded,
        known: Recorded | None,
        place: Mapping[str, Any],
    ) -> None:
        super().__init__(target, known, is_on=domains.is_on(domain))
        self.deployment, self.domain, self.place = deployment, domain, place
        self.host = deployment.host(place)
        self.live, self.next = parsed(domain.XMLDesc()), domains.config(domain)
        self.about = metadata.of_tree(self.next)

    def _outside(self) -> Values:
        found: Values = {
            attributes.POWER: attributes.ON if self.is_on else attributes.OFF,
            resources.AUTOSTART: bool(self.domain.autostart()),
            resources.VCPUS: self._size(resources.VCPUS, "vcpu", 1),
            resources.MEMORY: self._size(resources.MEMORY, "memory", KIB_PER_MIB),
            attributes.IMAGE: self._noted(attributes.IMAGE),
            attributes.ADMIN: self._noted(attributes.ADMIN),
            attributes.INTERFACES: self._interfaces(),
        }
        if resources.RESERVED in self.wanted:
            unreserved = reservations.missing(self.host, self.domain, self.machine)
            found[resources.RESERVED] = not any(unreserved)
        if attributes.SOFTWARE in self.wanted or attributes.SOFTWARE in self.about:
            found[attributes.SOFTWARE] = self._noted(attributes.SOFTWARE)
        return found

    def _noted(self, key: str) -> Value:
        value = self.about.get(key)
        return value if isinstance(value, str) else None

    def _interfaces(self) -> Value:
        """The interfaces that were asked for, as long as nobody has changed them."""
        now = wired(wires(self.next))
        return (
            self._noted(attributes.INTERFACES) if now == self.about.get("wired") else f"now {now}"
        )

    def _size(self, key: str, element: str, unit: int) -> int:
        """The guest's present size, or that of its next start if that one is wrong."""
        now = int(self.live.findtext(element) or 0) // unit
        then = int(self.next.findtext(element) or 0) // unit
        return then if now == self.wanted.get(key) else now

    def _disk(self, key: str) -> Value | Unknown:
        """A disk that is too small, and that libvirt cannot grow, is only noted."""
        try:
            volume = self._volume(key)
        except PgsteadError as error:
            return Unknown(error.message)
        if volume is None:
            return None
        gib, wanted = self._disk_size(key, volume.capacity), self.wanted[key]
        small = wanted if isinstance(wanted, int) and gib < wanted else None
        if small and (reason := volumes.why_not_growable(self.host, volume, small)):
            self.notes.append(f"its {attributes.DISKS[key]} disk has {gib} GiB: {reason}")
            return wanted
        return gib

    def _volume(self, key: str) -> volumes.Volume | None:
        own = data.own(self.host, self.place, attributes.DISKS[key])
        if own is not None:
            return volumes.find(self.host, *own)
        if self.machine is None:
            return None
        guest = self.machine.guest
        disk = guest.os_disk if key == attributes.OS_DISK else guest.data_disk
        if disk is None or disk.volume_id is None:
            return None
        return volumes.existing(self.host, disk.pool or self.host.pool, disk.volume_id)

    def _reach(self) -> Reach | None:
        return self.deployment.reach(self.place, self.domain, self.about.get("user"))


def find_machines(deployment: Deployment) -> tuple[Found, ...]:
    """The machines of all stacks of this name, found by the metadata of their domains.

    Raises `HostDown` where a host cannot be asked.
    """
    return tuple(one for host in deployment.hosts for one in _on_host(deployment.naming, host))


def find_reachable(deployment: Deployment) -> tuple[Found, ...]:
    """Those with this stack's names, on the hosts that answer. Raises `HostDown` if none does."""
    naming, found, down = deployment.naming, list[Found](), list[HostDown]()
    for host in deployment.hosts:
        try:
            found += _on_host(naming, host)
        except HostDown as error:
            down.append(error)
    if len(down) == len(deployment.hosts.names):
        raise down[0]
    return tuple(one for one in found if one.place["domain"] == naming.domain(one.machine))


def _on_host(naming: Naming, host: Host) -> Iterator[Found]:
    with explained("list of domains", host.name):
        listed = [(one, metadata.of_domain(one)) for one in host.connection.listAllDomains()]
        ours = [(one, about) for one, about in listed if about.get("stack") == naming.stack]
        pools = {name: pool for pool, name in volumes.listed(host)} if ours else {}
        for domain, about in ours:
            machine, stack_id = str(about.get("machine", "")), str(about.get("stack_id", ""))
            whose = replace(naming, stack_id=stack_id)
            # A domain with another id is a copy that somebody made.
            if domain.UUIDString() == whose.uuid("domain", machine):
                yield _found_machine(whose, host, domain, about, pools)


def _found_machine(
    naming: Naming, host: Host, domain: Any, about: Mapping[str, Any], pools: Mapping[str, str]
) -> Found:
    machine = str(about["machine"])
    addresses = [str(each) for each in about.get("addresses", ())]
    address = addresses[0] if addresses else ""
    own = dict(_volumes(naming, machine, pools))
    place = {
        "machine": machine,
        "host": host.name,
        "domain": domain.name(),
        "uuid": domain.UUIDString(),
        "address": address,
        "volumes": own,
    }
    where = f"the domain {domain.name()} on {host.name}"
    label = metadata.label_of(domain)
    return Found(machine, naming.stack_id, address, place, DATA in own, where, label)


def _volumes(
    naming: Naming, machine: str, pools: Mapping[str, str]
) -> Iterator[tuple[str, list[str]]]:
    """The machine's own existing volumes: pool and name; for data, the first one's name."""
    for use, suffix in USES:
        first = naming.volume(machine, use, suffix)
        there = sorted(name for name in pools if name == first or name.startswith(f"{first}."))
        if there:
            yield use, [pools[there[0]], first]
