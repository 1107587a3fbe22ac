"""The steps that create, change and remove a machine on libvirt.

Each can be run again at any point, by another process. Only the stack's own domains and volumes
are removed.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

import libvirt

from pgstead.engine.resource import EVERY_SERVICE, Data, Recorded, Resource, Step, Steps
from pgstead.errors import NotReady, PlatformError
from pgstead.machine import Disk, Machine, OnChange
from pgstead.platforms.cloud_init.first_boot import FirstBoot
from pgstead.platforms.cloud_init.script import with_used_disk
from pgstead.platforms.guests import attributes
from pgstead.platforms.guests.steps import (
    SoftwareUpdate,
    cannot_shrink,
    fate,
    let_go,
    refuse_lost_data,
    settle,
    shutdown_seconds,
    sized_disk,
)
from pgstead.platforms.libvirt import data as volumes_of_data
from pgstead.platforms.libvirt import (
    definition,
    domains,
    metadata,
    networks,
    reservations,
    resources,
    volumes,
)
from pgstead.platforms.libvirt.console import Console
from pgstead.platforms.libvirt.deployment import Deployment
from pgstead.platforms.libvirt.domain_xml import (
    DATA_DEVICE,
    OS_DEVICE,
    SEED_DEVICE,
    Domain,
    DomainDisk,
    resized,
)
from pgstead.platforms.libvirt.drivers import driver_of
from pgstead.platforms.libvirt.errors import explained
from pgstead.platforms.libvirt.names import DATA_SERIAL, OS_SERIAL
from pgstead.platforms.libvirt.running_domain import RunningDomain
from pgstead.platforms.libvirt.volumes import GIB, Volume


class _MachineSteps:
    """What the steps that create and change one machine have in common."""

    def __init__(self, deployment: Deployment, resource: Resource) -> None:
        self.deployment, self.resource = deployment, resource
        self.machine: Machine = resource.body
        self.place = resource.place
        self.host = deployment.host(resource.place)

    def wait_ready(self) -> None:
        """Wait until it answers and its services are ready."""
        guest = self._guest()
        guest.wait_reached(self.deployment.settings.boot_deadline)
        settle(guest, self.resource)

    def reserve_addresses(self) -> None:
        domain = self.deployment.domain(self.place)
        reservations.reserve(self.host, domain, self.machine, self.deployment.naming)

    def _guest(self) -> RunningDomain:
        return self.deployment.guest(self.resource)

    def _existing(self, disk: Disk) -> Volume:
        assert disk.volume_id is not None  # noqa: S101 - the callers looked
        return volumes.existing(self.host, disk.pool or self.host.pool, disk.volume_id)

    def _own_volume(self, use: str) -> tuple[str, str]:
        own = volumes_of_data.own(self.host, self.place, use)
        assert own is not None  # noqa: S101 - `resources.complete` names one wherever none is given
        return own


class Making(_MachineSteps):
    """Creates one machine on its host."""

    def __init__(
        self, deployment: Deployment, resource: Resource, bindings: Mapping[str, str]
    ) -> None:
        super().__init__(deployment, resource)
        self.bindings, self.driver = bindings, driver_of(self.host)
        self.uuid = str(self.place["uuid"])
        self.domain_name = str(self.place["domain"])
        self._console: Console | None = None

    def steps(self) -> Steps:
        """Disks, definition, start, first boot, and cleaning up after it."""
        name, on = self.machine.name, f"on {self.place['host']}"
        yield Step(f"make the disks of {name} {on}", self.make_disks)
        yield Step(f"define {name} {on}", self.define)
        yield Step(f"reserve the addresses of {name}", self.reserve_addresses)
        if not self.machine.guest.running:
            return
        yield Step(f"start {name}", self.start)
        yield Step(f"wait for the first boot of {name}", self.wait_first_boot)
        yield Step(f"remove the first boot's disk of {name}", self.remove_seed)
        yield Step(f"wait until {name} is ready", self.wait_ready)

    # -- disks

    def make_disks(self) -> None:
        """Create the system disk and the data disk, unless they exist."""
        self.deployment.prepare(self.host)
        macs = {nic.mac for nic in self.machine.guest.nics if nic.mac}
        domains.check_free(self.host, self.domain_name, self.uuid, macs)
        for nic in self.machine.guest.nics:
            networks.wire(self.host, nic)
        if self._is_set_up():
            return
        self._start_over()
        self._system_disk()
        self._data_disk()

    def _start_over(self) -> None:
        """Discard an unfinished first boot if its texts have changed, or its domain was removed."""
        domain = domains.find(self.host, self.uuid)
        if domain is not None:
            if metadata.of_domain(domain).get("seed") == self._seed_mark():
                return
            if domains.is_on(domain):
                domains.cut_off(self.host, domain)
            domains.undefine(self.host, domain)
        elif volumes.find(self.host, *self.place["volumes"]["seed"]) is None:
            return
        reservations.release(self.host, self.deployment.naming.reservation_prefix(self.uuid))
        if "os" in self.place["volumes"] and not self._has_served_from_system_disk():
            volumes.remove(self.host, *self._own_volume("os"))

    def _has_served_from_system_disk(self) -> bool:
        """Whether the machine was ready once, and had no other disk for its data."""
        record = self.deployment.recorded().get(self.resource.address)
        if record is None or not record.values or not self.resource.holds_data:
            return False
        return self.machine.guest.data_disk is None

    def _system_disk(self) -> Volume:
        disk = self.machine.guest.os_disk
        if disk.volume_id is not None:
            return self._existing(disk)
        pool, name = self.place["volumes"]["os"]
        found = volumes.find(self.host, pool, name)
        if found is not None:
            return found
        return self.driver.clone(self.host, pool, name, self._base(disk, pool), disk.size)

    def _base(self, disk: Disk, pool: str) -> Volume:
        if disk.base is None:
            raise PlatformError(
                f"{self.machine.name} has no image to be made from",
                hint="give platform.image, or volume_id with the module",
            ).about("platform.image")
        base = self.deployment.beside(disk.base)
        local = Path(base)
        if self.host.is_local or not local.is_file():
            try:
                volume = volumes.existing(self.host, pool, base)
            except PlatformError:
                if not local.is_file():
                    raise
            else:
                volumes.check_image(self.host, volume)
                return volume
        with self.host.making:
            suffix = self.deployment.naming.image_suffix
            return self.driver.upload_image(self.host, pool, local, suffix)

    def _data_disk(self) -> Volume | None:
        disk = self.machine.guest.data_disk
        if disk is None:
            return None
        if disk.volume_id is not None:
            return self._existing(disk)
        pool, name = self._own_volume(volumes_of_data.DATA)
        found = volumes_of_data.find(self.host, pool, name)
        if found is not None:
            return found
        volume = f"the data disk of {self.machine.name} ({pool}/{name})"
        refuse_lost_data(self.resource, self.deployment.recorded(), volume)
        return volumes_of_data.make(self.host, pool, name, disk.size)

    # -- definition

    def define(self) -> None:
        """Create the first boot's disk and the domain, unless the machine is set up already."""
        if self._is_set_up():
            return
        domain = domains.find(self.host, self.uuid)
        if domain is not None and metadata.of_domain(domain).get("seed") == self._seed_mark():
            return
        boot = self._first_boot()
        pool, name = self.place["volumes"]["seed"]
        seed = self.driver.upload_seed(self.host, pool, name, definition.seed_files(boot))
        xml = self.driver.xml(self._domain(seed))
        with explained(f"definition of {self.domain_name}", self.host.name):
            made = domains.define(self.host, xml)
            made.setAutostart(int(self.machine.guest.autostart))

    def _domain(self, seed: Volume) -> Domain:
        host = self.host
        return definition.domain(
            self.deployment,
            self.resource,
            disks=self._disks(),
            wires=[networks.wire(host, nic) for nic in self.machine.guest.nics],
            seed=volumes.as_disk(host, seed, SEED_DEVICE),
            virt_type=self.deployment.virt_type(host),
            mark=self._seed_mark(),
        )

    def _disks(self) -> list[DomainDisk]:
        """The machine's disks, the system's first."""
        found, disk = self._system_disk(), self.machine.guest.data_disk
        disks = [replace(volumes.as_disk(self.host, found, OS_DEVICE, OS_SERIAL), boot=True)]
        extra = self._data_disk()
        if disk is not None and extra is not None:
            data_disk = volumes.as_disk(self.host, extra, DATA_DEVICE, DATA_SERIAL)
            disks.append(replace(data_disk, mount=disk.mount))
        return disks

    def _first_boot(self) -> FirstBoot:
        nics = self.deployment.networked(self.machine, self.host)
        machine, record = self.machine, self.deployment.recorded().get(self.resource.address)
        if record is not None and attributes.DATA_DISK in record.values:
            machine = with_used_disk(machine, DATA_SERIAL)
        return definition.first_boot_of(
            self.deployment, self.host, machine, nics, bindings=self.bindings
        )

    def _seed_mark(self) -> str:
        return definition.mark(self._first_boot())

    # -- first boot

    def start(self) -> None:
        """Start it with its console open, so that no output is lost."""
        domain = self.deployment.domain(self.place)
        if domains.is_on(domain):
            domains.start(self.host, domain)
            return
        domains.prepare_start(self.host, domain)
        self._console = self.driver.start(self.host, domain)

    def wait_first_boot(self) -> None:
        """Wait until cloud-init has succeeded; if it fails, report its errors."""
        if self._is_set_up():
            return
        guest = self._guest()
        console = self._console or Console(self.host.connection, guest.domain)
        try:
            guest.wait_booted(console, self.deployment.settings.boot_deadline)
            guest.wait_first_boot(console, self.deployment.settings.cloud_init_deadline)
        finally:
            console.close()
            self._console = None

    def remove_seed(self) -> None:
        """Remove the first boot's disk from its drive and delete it: it holds secrets."""
        domain = self.deployment.domain(self.place)
        self.driver.eject(self.host, domain)
        volumes.remove(self.host, *self.place["volumes"]["seed"])

    def _is_set_up(self) -> bool:
        """Whether it exists and its first boot has ended: then that boot's disk is gone."""
        domain = domains.find(self.host, self.uuid)
        return domain is not None and not self.driver.has_seed(domains.config(domain))


class Changing(_MachineSteps):
    """Changes one machine."""

    def __init__(self, deployment: Deployment, resource: Resource) -> None:
        super().__init__(deployment, resource)
        self.software = SoftwareUpdate(resource, self._guest)

    def steps(self, changed: Mapping[str, OnChange]) -> Steps:
        """Hardware first, then files, then restarts."""
        name = self.machine.name
        if resources.AUTOSTART in changed:
            yield Step(f"set whether {name} starts with its host", self._autostart)
        if resources.RESERVED in changed:
            yield Step(f"reserve the addresses of {name}", self.reserve_addresses)
        for key, use in attributes.DISKS.items():
            if key in changed:
                yield Step(f"grow the {use} disk of {name}", partial(self._grow, key))
        if not self.machine.guest.running:
            yield Step(f"shut {name} down", self._shut_down, stops=EVERY_SERVICE)
            return
        yield from self._started(changed)

    def _started(self, changed: Mapping[str, OnChange]) -> Steps:
        name = self.machine.name
        software = {key: effect for key, effect in changed.items() if attributes.is_inside(key)}
        if {resources.VCPUS, resources.MEMORY}.intersection(changed):
            yield Step(f"set processors and memory of {name}", self._resize)
            yield Step(
                f"push files to {name}", partial(self.software.push_before_restart, software)
            )
            yield Step(f"shut {name} down", self._shut_down, stops=EVERY_SERVICE)
            yield Step(f"start {name}", self._start)
        elif attributes.POWER in changed:
            yield Step(f"start {name}", self._start)
        elif software:
            yield from self.software.steps(software)
            return
        yield Step(f"wait until {name} is ready", self.wait_ready)

    # -- from outside

    def _autostart(self) -> None:
        domain = self.deployment.domain(self.place)
        with explained(f"autostart of {self.machine.name}", self.host.name):
            domain.setAutostart(int(self.machine.guest.autostart))

    def _resize(self) -> None:
        """Change its definition; this takes effect at its next start."""
        domain = self.deployment.domain(self.place)
        size = self.machine.guest.size
        inactive = libvirt.VIR_DOMAIN_XML_INACTIVE | libvirt.VIR_DOMAIN_XML_SECURE
        with explained(f"size of {self.machine.name}", self.host.name):
            xml = resized(domain.XMLDesc(inactive), vcpus=size.vcpus, memory=size.memory)
            domains.define(self.host, xml)

    def _grow(self, key: str) -> None:
        """Grow the disk, then its file system. Raises `Refused` for a smaller size."""
        disk, size = sized_disk(self.machine, key)
        if disk.volume_id is not None:
            volume = self._existing(disk)
        else:
            volume = volumes.existing(self.host, *self._own_volume(attributes.DISKS[key]))
        if size * GIB < volume.capacity:
            raise cannot_shrink(self.machine.name, disk, volume.capacity / GIB)
        domain = self.deployment.domain(self.place)
        with explained(f"growth of {volume.name}", self.host.name):
            if domains.is_on(domain):
                device = DATA_DEVICE if key == attributes.DATA_DISK else OS_DEVICE
                # This also tells the machine about a volume that somebody else has grown.
                domain.blockResize(device, size * GIB, libvirt.VIR_DOMAIN_BLOCK_RESIZE_BYTES)
            elif size * GIB > volume.capacity:
                volume.handle.resize(size * GIB, 0)
        if domains.is_on(domain):
            self._guest().grow(key, disk.mount, size)

    def _start(self) -> None:
        domains.start(self.host, self.deployment.domain(self.place))

    def _shut_down(self) -> None:
        domain = self.deployment.domain(self.place)
        if domains.is_on(domain):
            domains.shut_down(self.host, domain, shutdown_seconds(self.machine))


SECONDS = 120.0
"""For a guest that keeps its data to shut down cleanly. After that it is forced off, which
servers and their file systems survive like a power failure."""


def remove(deployment: Deployment, recorded: Recorded, data: Data) -> Steps:
    """Stop and remove the machine and its own volumes; the data volume only if told so."""
    place = recorded.place
    name = str(place.get("machine", recorded.address))
    if "host" not in place:  # nothing was created
        return
    host, uuid = deployment.host(place), str(place["uuid"])

    def undefine() -> None:
        domain = domains.find(host, uuid)
        if domain is not None:
            domains.undefine(host, domain)
        reservations.release(host, deployment.naming.reservation_prefix(uuid))

    def delete_volumes() -> None:
        if data is Data.ASIDE:
            volumes_of_data.put_aside(deployment, place)
        for use in place["volumes"]:
            where = volumes_of_data.own(host, place, use)
            if where and (use != volumes_of_data.DATA or data is Data.DELETE):
                volumes.remove(host, *where)

    yield Step(f"stop {name}", partial(_stop, deployment, place, data), stops=EVERY_SERVICE)
    yield Step(f"remove {name}", undefine)
    kept = volumes_of_data.own(host, place, volumes_of_data.DATA)
    stays = fate(data, "/".join(kept)) if kept and data is not Data.DELETE else ""
    yield Step(f"delete the volumes of {name}{stays}", delete_volumes)


def _stop(deployment: Deployment, place: Mapping[str, Any], data: Data) -> None:
    host = deployment.host(place)
    domain = domains.find(host, str(place["uuid"]))
    if domain is None or not domains.is_on(domain):
        return
    let_go(deployment.reach(place, domain))
    if data is not Data.DELETE:
        with suppress(NotReady):  # its time is over
            domains.shut_down(host, domain, SECONDS)
            return
    domains.cut_off(host, domain)
