"""Observe machines: one list of each kind of thing for all of them, then their software."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

from pgstead.engine.resource import Observed, Present, Recorded, Resource, Unknown, Value
from pgstead.errors import PlatformError
from pgstead.machine import Machine, Nic
from pgstead.platforms.base import Digest, Found
from pgstead.platforms.guests import attributes
from pgstead.platforms.guests.inside import GIB
from pgstead.platforms.guests.observe import GuestLook, Values, observe_each
from pgstead.platforms.openstack import groups, ports, resources, servers, volumes
from pgstead.platforms.openstack.catalog import PORTS, SECURITY_GROUPS, FoundPort
from pgstead.platforms.openstack.deployment import Deployment, given_port, own_nics
from pgstead.platforms.openstack.errors import CloudDown
from pgstead.platforms.openstack.names import ADDRESS, KEY, LABEL, STACK_ID, USER
from pgstead.platforms.openstack.servers import Server
from pgstead.platforms.openstack.volumes import Volume
from pgstead.platforms.software import wanted_machine
from pgstead.reach.base import Reach


def noted(key: str) -> str:
    """The key of a server's metadata that keeps an attribute's value."""
    return f"{KEY}{key}"


@dataclass(frozen=True, slots=True)
class Inventory:
    """Everything that the cloud has of a stack, from one set of lists."""

    servers: Mapping[str, Server]
    ports: Mapping[ports.Key, FoundPort]
    volumes: tuple[Volume, ...]

    @property
    def machines(self) -> frozenset[str]:
        """The machines of which anything exists."""
        connected = (name for name, _ in self.ports)
        return frozenset((*self.servers, *connected, *(one.machine for one in self.volumes)))

    def volume(self, machine: str, use: str) -> Volume | None:
        """A machine's volume for that use; old data volumes do not count."""
        mine = (one for one in self.volumes if (one.machine, one.use) == (machine, use))
        return next((one for one in mine if not one.aside), None)


def inventory(deployment: Deployment) -> Inventory:
    """List everything of the stack, side by side."""
    deployment.catalog.forget()
    with ThreadPoolExecutor(4, thread_name_prefix="list") as pool:
        found = pool.submit(servers.of_stack, deployment)
        connected = pool.submit(ports.of_stack, deployment)
        kept = pool.submit(volumes.of_stack, deployment)
        pool.submit(lambda: deployment.catalog.security_groups).result()
        return Inventory(found.result(), connected.result(), tuple(kept.result()))


def inventory_of(deployment: Deployment, machine: Machine) -> Inventory:
    """What exists of one machine alone, without lists that grow with the other machines.

    The security groups are not read again if this command has just set them.
    """
    deployment.catalog.forget(PORTS, *(() if deployment.grouped else (SECURITY_GROUPS,)))
    name = machine.name
    server = servers.find(deployment, name)
    connected = {
        (name, number): port
        for number in own_nics(machine)
        if (port := ports.find(deployment, name, number)) is not None
    }
    kept = (volumes.find(deployment, name, use) for use in _uses(machine))
    return Inventory(
        {name: server} if server else {}, connected, tuple(one for one in kept if one is not None)
    )


def _uses(machine: Machine) -> Iterator[str]:
    """The uses of volumes that the machine may have."""
    if machine.guest.cloud.boot_from_volume:
        yield volumes.OS
    if machine.guest.data_disk is not None:
        yield volumes.DATA


def observe(
    deployment: Deployment, targets: Mapping[str, Resource | Recorded], digest: Digest
) -> dict[str, Observed]:
    if not targets:
        return {}
    try:
        found = _inventory(deployment, targets)
    except PlatformError as error:
        down = isinstance(error, CloudDown)
        return dict.fromkeys(targets, Unknown(error.message, down=down))
    return observe_each(lambda target: _machine(deployment, found, target, digest), targets)


def _inventory(deployment: Deployment, targets: Mapping[str, Resource | Recorded]) -> Inventory:
    """One set of lists for several machines; for a single one, only what is its own."""
    if len(targets) == 1 and (only := wanted_machine(*targets.values())):
        return inventory_of(deployment, only)
    found, recorded = inventory(deployment), deployment.recorded()
    new = (str(one.place.get("machine", "")) for key, one in targets.items() if key not in recorded)
    with deployment.making:
        deployment.untouched = set(new) - found.machines
    return found


def _machine(
    deployment: Deployment, found: Inventory, target: Resource | Recorded, digest: Digest
) -> Observed:
    name = str(target.place.get("machine", ""))
    server = found.servers.get(name)
    if server is None:
        return _left(found, name) if isinstance(target, Recorded) else None
    try:
        return _Look(deployment, found, server, target).present(digest)
    except PlatformError as error:
        return Unknown(error.message)


def _left(found: Inventory, machine: str) -> Observed:
    """What is left of a machine that should be removed and has no server any more."""
    left = any(name == machine for name, _ in found.ports)
    kept = any(one.machine == machine and not one.aside for one in found.volumes)
    return Present({}, ("its server is gone already",)) if left or kept else None


class _Look(GuestLook):
    """A look at one machine that has a server."""

    no_access = "delivery: user_data"

    def __init__(
        self, deployment: Deployment, found: Inventory, server: Server, target: Resource | Recorded
    ) -> None:
        super().__init__(target, deployment.recorded().get(target.address), is_on=server.is_on)
        self.deployment, self.found, self.server = deployment, found, server
        self.name = server.machine

    def _outside(self) -> Values:
        server = self.server
        found: Values = {
            attributes.IMAGE: self._noted(attributes.IMAGE),
            attributes.ADMIN: self._noted(attributes.ADMIN),
            attributes.INTERFACES: self._interfaces(),
            resources.FLAVOR: server.flavor,
            attributes.POWER: self._power(),
        }
        if resources.KEY_PAIR in self.wanted:
            found[resources.KEY_PAIR] = server.key_pair
        if resources.ZONE in self.wanted:
            found[resources.ZONE] = server.zone
        if resources.ACCESS in self.wanted:
            found[resources.ACCESS] = self._access()
        if attributes.SOFTWARE in self.wanted or noted(attributes.SOFTWARE) in server.about:
            found[attributes.SOFTWARE] = self._noted(attributes.SOFTWARE)
        return found

    def _noted(self, key: str) -> Value:
        return self.server.about.get(noted(key))

    def _power(self) -> str:
        if self.server.is_on:
            return attributes.ON
        return attributes.OFF if self.server.status == servers.OFF else self.server.status.lower()

    def _interfaces(self) -> Value:
        """The interfaces that were asked for, as long as their ports exist with their addresses."""
        for number, nic in enumerate(self.machine.guest.nics if self.machine else ()):
            if (wrong := self._wrong(number, nic)) is not None:
                return wrong
        return self._noted(attributes.INTERFACES)

    def _wrong(self, number: int, nic: Nic) -> str | None:
        if (existing := given_port(nic)) is not None:
            port: FoundPort | None = self.deployment.catalog.port(existing)
        else:
            port = self.found.ports.get((self.name, number))
        if port is None:
            return f"the port with {nic.address} is gone"
        if nic.address not in port.addresses:
            return f"now {', '.join(port.addresses)}"
        return None if port.device == self.server.id else "the port is connected to something else"

    def _access(self) -> Value:
        if self.machine is None:
            return self.wanted[resources.ACCESS]
        own = [
            port.groups
            for (name, _), port in sorted(self.found.ports.items(), key=lambda one: one[0])
            if name == self.name
        ]
        return groups.observed(self.deployment, self.machine, own)

    def _disk(self, key: str) -> int | None:
        """None for a volume that is not attached."""
        volume = self.found.volume(self.name, attributes.DISKS[key])
        if volume is None or self.server.id not in volume.servers:
            return None
        return self._disk_size(key, volume.size * GIB)

    def _reach(self) -> Reach | None:
        return self.deployment.reach(self.target.place)


def find_machines(deployment: Deployment) -> tuple[Found, ...]:
    """The machines of all stacks of this name, found by the metadata of their servers."""
    there = servers.of_name(deployment)
    if not there:
        return ()
    kept = {
        (ident, one.machine)
        for ident, one in volumes.of_any(deployment)
        if one.use == volumes.DATA and not one.aside
    }
    return tuple(_found_machine(deployment, one, kept) for one in there)


def _found_machine(deployment: Deployment, server: Server, kept: set[tuple[str, str]]) -> Found:
    stack_id, address = server.about.get(STACK_ID, ""), server.about.get(ADDRESS, "")
    place = {
        "machine": server.machine,
        "server": server.name,
        "address": address,
        "user": server.about.get(USER) or deployment.settings.admin.user,
        **({"zone": server.zone} if deployment.settings.availability_zones else {}),
    }
    holds = (stack_id, server.machine) in kept
    where = f"the server {server.name} ({server.id})"
    return Found(
        server.machine, stack_id, address, place, holds, where, server.about.get(LABEL, "")
    )
