"""The OpenStack platform: machines are servers of one project of a cloud."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import ClassVar

from pgstead.engine.resource import Data, Observed, Recorded, Resource, Steps
from pgstead.errors import PlatformError, Refused
from pgstead.machine import Capacity, Machine, OnChange
from pgstead.modules.base import Facts
from pgstead.platforms.base import Digest, Found, Power
from pgstead.platforms.finding import Finding
from pgstead.platforms.guests.attributes import KIND, SOFTWARE
from pgstead.platforms.guests.faults import GuestBreaking
from pgstead.platforms.guests.inside import missing_disk
from pgstead.platforms.guests.keys import Keys
from pgstead.platforms.guests.placement import spread
from pgstead.platforms.guests.records import data_is_given, record_of
from pgstead.platforms.guests.redaction import hidden
from pgstead.platforms.guests.running_machine import restart, wait_answers
from pgstead.platforms.guests.ssh import SshWays, forget, ssh_ways
from pgstead.platforms.openstack import (
    addresses,
    groups,
    ports,
    quotas,
    resources,
    servers,
    user_data,
    volumes,
)
from pgstead.platforms.openstack.catalog import Catalog
from pgstead.platforms.openstack.connection import Cloud, Connect
from pgstead.platforms.openstack.deployment import Deployment
from pgstead.platforms.openstack.names import LABEL, Naming
from pgstead.platforms.openstack.observe import find_machines, observe
from pgstead.platforms.openstack.steps import Changing, Making, remove
from pgstead.platforms.software import wanted_machine
from pgstead.reach.base import Reach
from pgstead.spec.openstack import OpenStackPlatform as Settings

DATA_ID = "(a name by the id of the data volume)"
"""Shown for the data disk's names in /dev/disk/by-id, since only the cloud knows the volume's
id."""


class OpenStackPlatform:
    """Implements `platforms.base.Platform`. Its methods may be used from several threads.

    `recorded` gives the state's records, which say where machines are. `secret` gives a secret
    of the stack by its name, from which SSH keys are derived. `folder` is for the files that
    ssh needs, readable for the user alone. `reach` replaces ssh as the way into machines,
    `connect` the connection by clouds.yaml and the OS_* variables.
    """

    kind: ClassVar[str] = "openstack"
    has_servers: ClassVar[bool] = True

    def __init__(
        self,
        settings: Settings,
        stack_name: str,
        stack_id: str,
        *,
        secret: Callable[[str], str],
        folder: Path,
        recorded: Callable[[], Mapping[str, Recorded]] = dict,
        reach: SshWays | None = None,
        connect: Connect | None = None,
    ) -> None:
        keys, cloud, self.folder = Keys(secret), Cloud(settings, connect), folder
        entered = None
        if settings.delivery == "reach":
            entered = reach or ssh_ways(keys, folder, settings.ssh_key)
        self.deployment = Deployment(
            settings=settings,
            naming=Naming(stack_name, stack_id, settings.name_prefix),
            cloud=cloud,
            catalog=Catalog(cloud),
            keys=keys,
            reach_of=entered,
            recorded=recorded,
        )

    @property
    def requests(self) -> int:
        """How many requests have been sent to the cloud so far."""
        return self.deployment.cloud.requests

    def resolve(self) -> Facts:
        """Not known: the versions depend on the image or on the machines' packages."""
        mirror = self.deployment.settings.postgresql_mirror
        return Facts(self.kind, port_address=self._port_address, postgresql_mirror=mirror)

    def _port_address(self, port: str) -> str | None:
        found = self.deployment.catalog.port(port)
        if not found.addresses:
            raise PlatformError(
                f"the port {port!r} has no fixed address",
                hint="give it one, since machines have static addresses",
            ).about("network_port", "id", value=port)
        return found.addresses[0]

    def allocate(self, machines: Iterable[str], taken: Mapping[str, str]) -> Mapping[str, str]:
        """Free addresses of the range in the stack file, or of the subnet."""
        return addresses.allocate(self.deployment, machines, taken)

    def occupied(self, given: Mapping[str, str]) -> Mapping[str, str]:
        """Which of those machines' addresses other ports use."""
        return addresses.occupied(self.deployment, given)

    def claim(self, machines: Iterable[Machine]) -> Mapping[str, str]:
        """Addresses that neutron chooses in other projects' networks; this creates their ports."""
        known = [resources.complete(machine, self.deployment.settings) for machine in machines]
        given = {one.name: ports.claim(self.deployment, one) for one in known}
        return {name: address for name, address in given.items() if address is not None}

    def image_release(self, machine: Machine) -> str:
        """What the properties of its image say."""
        disk = machine.guest.os_disk
        if disk.volume_id is not None or disk.base is None:
            return ""
        return self.deployment.catalog.image(disk.base).release.lower()

    def capacity(self, machine: Machine) -> Capacity:
        """What its flavor has."""
        deployment = self.deployment
        whole = resources.complete(machine, deployment.settings)
        return resources.capacity(
            whole, deployment, deployment.recorded().get(f"{KIND}.{machine.name}")
        )

    def resources_of(self, machines: Iterable[Machine], digest: Digest) -> tuple[Resource, ...]:
        """The complete machines. Raises `PlatformError` for what the cloud does not have."""
        deployment = self.deployment
        deployment.keys.ask()
        known = [resources.complete(machine, deployment.settings) for machine in machines]
        recorded, asked = deployment.recorded(), deployment.settings.availability_zones
        for machine in known:
            resources.check(machine, deployment, recorded.get(f"{KIND}.{machine.name}"))
        deployment.expect(*known)
        placed = spread(known, asked, recorded, key="zone") if asked else {}
        wanted = []
        for machine in known:
            made, zone = recorded.get(f"{KIND}.{machine.name}"), placed.get(machine.name)
            wanted.append(resources.resource(machine, deployment, digest, zone, made))
            _check_replacement(deployment, wanted[-1], made)
        return tuple(wanted)

    def quotas(self) -> tuple[Finding, ...]:
        """A finding for the quota of servers, and for each other that the stack needs more of."""
        needed = {quotas.SERVERS: 0, **quotas.needs(self.deployment)}
        return tuple(quotas.findings(self.deployment.cloud, needed))

    def shown(
        self, machines: Iterable[Machine], digest: Digest, *, secrets: bool
    ) -> Mapping[str, Mapping[str, str]]:
        """Each machine's user data, as cloud-init reads it. The cloud is not asked."""
        del digest
        deployment = self.deployment
        known = (resources.complete(machine, deployment.settings) for machine in machines)
        shown = {}
        for machine in known:
            data = _user_data(deployment, machine if secrets else hidden(machine))
            shown[machine.name] = texts = {"cloud-init/user-data": data.text}
            if data.metadata:
                texts["cloud-init/metadata.json"] = json.dumps(data.metadata, indent=1) + "\n"
        return shown

    def observe(
        self, targets: Mapping[str, Resource | Recorded], digest: Digest
    ) -> Mapping[str, Observed]:
        """What exists; everything is Unknown while the cloud does not answer."""
        self.deployment.expect(*filter(None, map(wanted_machine, targets.values())))
        return observe(self.deployment, targets, digest)

    def found(self) -> tuple[Found, ...]:
        """The servers whose metadata names this stack."""
        return find_machines(self.deployment)

    def found_reachable(self) -> tuple[Found, ...]:
        """The servers with this stack's names."""
        named = self.deployment.naming.server
        return tuple(one for one in self.found() if one.place["server"] == named(one.machine))

    def set_label(self, machine: str, text: str) -> None:
        """Write it into the server's metadata."""
        servers.note(self.deployment, servers.require(self.deployment, machine), {LABEL: text})

    def create(self, resource: Resource, bindings: Mapping[str, str]) -> Steps:
        """Create volumes, ports, server and software; an existing data volume is kept."""
        self.deployment.expect(resource.body)
        return Making(self.deployment, resource, bindings).steps()

    def update(self, resource: Resource, changed: Mapping[str, OnChange]) -> Steps:
        """Grow, push, reload, restart: only what the changes need."""
        self.deployment.expect(resource.body)
        return Changing(self.deployment, resource).steps(changed)

    def delete(self, recorded: Recorded, *, data: Data) -> Steps:
        """Stop and remove; the data volume stays unless it is to be deleted."""
        return remove(self.deployment, recorded, data)

    def kept(self) -> tuple[Path, ...]:
        """Data volumes of removed machines, and those that hold old data."""
        recorded = {one.place.get("machine") for one in self.deployment.recorded().values()}
        found = (one for one in volumes.of_stack(self.deployment) if one.use == volumes.DATA)
        left = (one for one in found if one.aside or one.machine not in recorded)
        return tuple(Path(f"{one.name} ({one.id})") for one in left)

    def dispose(self, *, data: Data) -> tuple[Path, ...]:
        """Remove the stack's own groups; gives the remaining data volumes."""
        if data is Data.DELETE:
            servers.finish_deletions(self.deployment)
            for volume in volumes.of_stack(self.deployment):
                volumes.delete(self.deployment, volume)
        ports.dispose(self.deployment, data)
        groups.remove(self.deployment)
        forget(self.folder)
        return self.kept()

    def keeps_data(self, machine: str) -> bool | None:
        """Whether there is a data volume that the machine was once set up with."""
        if data_is_given(self.deployment.recorded(), machine):
            return None
        found = volumes.find(self.deployment, machine, volumes.DATA)
        return found is not None and found.holds_data

    def reach(self, machine: str) -> Reach:
        record = record_of(self.deployment.recorded(), machine, "address")
        found = self.deployment.reach(record.place)
        if found is None:
            raise PlatformError(
                f"pgstead has no access to {machine} (platform.delivery is user_data)",
                hint="use delivery: reach, where ssh reaches the machines",
            )
        return found

    def missing_disk(self, machine: Machine) -> str:
        """Which disk of a running machine is not mounted, and what to do; empty if none."""
        return (
            missing_disk(self.reach(machine.name), machine) if self.power(machine.name).on else ""
        )

    def start(self, machine: str) -> None:
        servers.start(self.deployment, servers.require(self.deployment, machine))
        if self.deployment.reach_of is not None:
            wait_answers(self.reach(machine), machine, self.deployment.settings.boot_deadline)

    def stop(self, machine: str) -> None:
        """Shut a machine down cleanly; it stays off until `start` or `up`."""
        servers.stop(self.deployment, servers.require(self.deployment, machine))

    def restart(self, machine: str, service: str) -> None:
        restart(self.reach(machine), machine, service)

    def power(self, machine: str) -> Power:
        """Whether its server runs or is suspended, and which of the cloud's actions started it."""
        found = servers.require(self.deployment, machine)
        if found.status in servers.CERTAINLY_OFF:
            return Power(on=False)
        if found.status not in servers.ON:
            raise PlatformError(f"the server of {machine} is {found.status}: it may run or not")
        return Power(on=True, boot=servers.boot(self.deployment, found))

    def trouble(self) -> str:
        """Nothing is shared: guests manage their services themselves, and the cloud its hosts."""
        return ""

    def power_off(self, machine: str, boot: str) -> None:
        """Switch the server off. Raises `Refused` if it has been restarted since that boot.

        A cloud gives a server some time to shut down (60 s by default) before it forces it off.
        """
        found = servers.find(self.deployment, machine)
        if found is None or found.status == servers.OFF:
            return
        if servers.boot(self.deployment, found) != boot:
            raise Refused(f"{machine} was restarted in the meantime")
        servers.cut_off(self.deployment, found)

    def breaking(self) -> ServerBreaking:
        """Ways to break machines: from the inside, and by pausing their servers."""
        return ServerBreaking(self.reach, self.deployment)


def _check_replacement(deployment: Deployment, wanted: Resource, made: Recorded | None) -> None:
    """Refuse software that does not fit into user data, before a server is deleted for it."""
    software = wanted.values.get(SOFTWARE)
    if software is not None and made is not None and made.values.get(SOFTWARE) != software:
        data = _user_data(deployment, wanted.body)
        user_data.check_fits(wanted.body, data, deployment.catalog.metadata_quota)


def _user_data(deployment: Deployment, machine: Machine) -> user_data.UserData:
    data_ids = () if machine.guest.data_disk is None else (DATA_ID,)
    return user_data.of_machine(deployment, machine, {}, data_ids)


@dataclass(frozen=True)
class ServerBreaking(GuestBreaking):
    """Implements `platforms.faults.Breaking`."""

    deployment: Deployment

    def freeze(self, machine: str, boot: str) -> None:
        """Pause the server. Raises `Refused` if it is off, or was restarted since that boot."""
        server = servers.require(self.deployment, machine)
        if not server.is_on:
            raise Refused(f"{machine} is off and cannot be frozen")
        if servers.boot(self.deployment, server) != boot:
            raise Refused(f"{machine} was restarted in the meantime")
        servers.pause(self.deployment, server)

    def thaw(self, machine: str) -> None:
        """Resume a paused server; one that is off stays off."""
        server = servers.require(self.deployment, machine)
        if server.status == servers.PAUSED:
            servers.start(self.deployment, server)
