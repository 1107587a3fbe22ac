"""Observe machines: their domains, disks and interfaces, and their software."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from typing import Any

import libvirt

from pgstead.engine.resource import Observed, Present, Recorded, Resource, Unknown, Value
from pgstead.errors import PgsteadError, PlatformError
from pgstead.machine import Machine
from pgstead.platforms.base import Digest, Found
from pgstead.platforms.guests import attributes, inside
from pgstead.platforms.guests.inside import Given
from pgstead.platforms.libvirt import data, domains, metadata, resources, volumes
from pgstead.platforms.libvirt.connection import Host, HostDown
from pgstead.platforms.libvirt.data import DATA
from pgstead.platforms.libvirt.deployment import Deployment
from pgstead.platforms.libvirt.domain_xml import DATA_DEVICE, OS_DEVICE, parsed, wired, wires
from pgstead.platforms.libvirt.errors import explained
from pgstead.platforms.libvirt.names import Naming

WORKERS = 8
KIB_PER_MIB = 1024

USES = (("os", ""), (DATA, ""), ("seed", ".iso"))
"""The uses of a machine's own volumes, and how their names end."""

Values = dict[str, Value | Unknown]


def observe(
    deployment: Deployment, targets: Mapping[str, Resource | Recorded], digest: Digest
) -> dict[str, Observed]:
    """Every machine; several at a time, since most of the time is spent waiting for answers."""
    if not targets:
        return {}
    with ThreadPoolExecutor(min(WORKERS, len(targets)), thread_name_prefix="observe") as pool:
        answers = pool.map(lambda target: _machine(deployment, target, digest), targets.values())
        return dict(zip(targets, answers, strict=True))


def _machine(deployment: Deployment, target: Resource | Recorded, digest: Digest) -> Observed:
    """One machine; Unknown where its host is down."""
    try:
        place = _place(deployment, target)
        host = deployment.host(place)
        domain = domains.find(host, str(place["uuid"]))
        if domain is None:
            return None
        with explained(f"state of {place['domain']}", host.name):
            return _Look(deployment, host, domain, target, place).present(digest)
    except PlatformError as error:
        return Unknown(error.message, down=isinstance(error, HostDown))


def _place(deployment: Deployment, target: Resource | Recorded) -> Mapping[str, Any]:
    """Where it is: as recorded, since it stays on the host where it was created."""
    if isinstance(target, Recorded):
        return target.place
    known = deployment.recorded().get(target.address)
    return known.place if known and known.place.get("host") else target.place


class _Look:
    """A look at one machine that has a domain."""

    def __init__(
        self,
        deployment: Deployment,
        host: Host,
        domain: Any,
        target: Resource | Recorded,
        place: Mapping[str, Any],
    ) -> None:
        self.deployment, self.host, self.domain = deployment, host, domain
        self.target, self.place = target, place
        self.wanted = dict(target.values)
        self.on = domains.is_on(domain)
        self.live = parsed(domain.XMLDesc())
        self.next = parsed(domain.XMLDesc(libvirt.VIR_DOMAIN_XML_INACTIVE))
        self.about = metadata.of_tree(self.next)
        self.notes: list[str] = []
        self.given: dict[str, Given] = {}

    def present(self, digest: Digest) -> Present:
        values = {**self._outside(), **self._disks(), **self._inside(digest)}
        if self.on and attributes.SOFTWARE in self.wanted:
            self.notes.append(
                "cannot be checked (reach: none): whether its services run, and whether its"
                " files were changed, is unknown"
            )
        return Present(values, tuple(self.notes))

    def _outside(self) -> Values:
        found: Values = {
            attributes.POWER: attributes.ON if self.on else attributes.OFF,
            resources.AUTOSTART: bool(self.domain.autostart()),
            resources.VCPUS: self._size(resources.VCPUS, "vcpu", 1),
            resources.MEMORY: self._size(resources.MEMORY, "memory", KIB_PER_MIB),
            attributes.IMAGE: self._noted(attributes.IMAGE),
            attributes.ADMIN: self._noted(attributes.ADMIN),
            attributes.INTERFACES: self._interfaces(),
        }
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

    def _disks(self) -> Values:
        guests = (
            (attributes.OS_DISK, "os", OS_DEVICE),
            (attributes.DATA_DISK, "data", DATA_DEVICE),
        )
        found: Values = {}
        for key, use, device in guests:
            if key in self.wanted:
                value = self._disk(key, use, device)
                if value is not None:
                    found[key] = value
        return found

    def _disk(self, key: str, use: str, device: str) -> Value | Unknown:
        """Its size in GiB, rounded up; a disk that is larger than wanted is only noted."""
        try:
            volume = self._volume(use, device)
        except PgsteadError as error:
            return Unknown(error.message)
        if volume is None:
            return None
        size = volumes.capacity(volume)
        gib = -(-size // volumes.GIB)
        if mount := self._mount(key):
            self.given[key] = Given(mount, size)
        wanted, recorded = self.wanted[key], self._recorded(key)
        small = wanted if isinstance(wanted, int) and gib < wanted else None
        if small and (reason := volumes.why_not_growable(self.host, volume, small)):
            self.notes.append(f"its {use} disk has {gib} GiB: {reason}")
            return wanted
        if isinstance(wanted, int) and gib > wanted and recorded in (None, wanted):
            self.notes.append(f"its {use} disk has {gib} GiB, more than {wanted}: it is not shrunk")
            return wanted
        return gib

    def _mount(self, key: str) -> str | None:
        """The mount point of that disk."""
        if key == attributes.OS_DISK:
            return "/"
        machine = self.target.body if isinstance(self.target, Resource) else None
        disk = machine.guest.data_disk if isinstance(machine, Machine) else None
        return disk.mount if disk else None

    def _recorded(self, key: str) -> Value:
        known = self.deployment.recorded().get(self.target.address)
        return known.values.get(key) if known else None

    def _volume(self, use: str, device: str) -> volumes.Volume | None:
        own = data.own(self.host, self.place, use)
        if own is not None:
            return volumes.find(self.host, *own)
        machine = self.target.body if isinstance(self.target, Resource) else None
        if not isinstance(machine, Machine):
            return None
        disk = machine.guest.os_disk if device == OS_DEVICE else machine.guest.data_disk
        if disk is None or disk.volume_id is None:
            return None
        return volumes.existing(self.host, disk.pool or self.host.pool, disk.volume_id)

    def _inside(self, digest: Digest) -> Values:
        keys = [key for key in self.wanted if attributes.is_inside(key)]
        if not keys:
            return {}
        if not self.on:
            return inside.values_when_off(keys)
        user = str(self.about.get("user") or self.deployment.settings.admin.user)
        machine, address = str(self.place["machine"]), str(self.place["address"])
        reach = self.deployment.reach(machine, address, user, self.domain)
        if reach is None:
            return dict.fromkeys(
                keys, Unknown("pgstead has no access to the machine (reach: none)")
            )
        gone = inside.unwanted(self.target, self.deployment.recorded().get(self.target.address))
        seen = inside.observed(reach, self.target, [*keys, *gone], digest, self.given)
        self.notes += seen.notes
        return dict(seen.values)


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
        pools = _pools(host) if ours else {}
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


def _pools(host: Host) -> dict[str, str]:
    """The pool of each volume, by the volume's name."""
    flag = libvirt.VIR_CONNECT_LIST_STORAGE_POOLS_ACTIVE
    pools = host.connection.listAllStoragePools(flag)
    return {name: pool.name() for pool in pools for name in pool.listVolumes()}


def _volumes(
    naming: Naming, machine: str, pools: Mapping[str, str]
) -> Iterator[tuple[str, list[str]]]:
    """The machine's own existing volumes: pool and name; for data, the first one's name."""
    for use, suffix in USES:
        first = naming.volume(machine, use, suffix)
        there = sorted(name for name in pools if name == first or name.startswith(f"{first}."))
        if there:
            yield use, [pools[there[0]], first]
