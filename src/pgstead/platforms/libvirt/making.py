"""The steps that create a machine. Each can be run again at any point, by another process."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path

import libvirt

from pgstead.engine.resource import Resource, Step, Steps
from pgstead.errors import PlatformError, Refused
from pgstead.machine import Disk, Machine
from pgstead.platforms.cloud_init import FirstBoot
from pgstead.platforms.guests.attributes import DATA_DISK
from pgstead.platforms.guests.updating import settle
from pgstead.platforms.libvirt import data, describing, domains, metadata, networks, volumes
from pgstead.platforms.libvirt.connection import Host
from pgstead.platforms.libvirt.console import Console
from pgstead.platforms.libvirt.deployment import Deployment
from pgstead.platforms.libvirt.describing import Parts
from pgstead.platforms.libvirt.domain_xml import (
    DATA_DEVICE,
    OS_DEVICE,
    SEED_DEVICE,
    Domain,
    DomainDisk,
)
from pgstead.platforms.libvirt.drivers import Driver, driver_of
from pgstead.platforms.libvirt.errors import explained
from pgstead.platforms.libvirt.naming import DATA_SERIAL, OS_SERIAL
from pgstead.platforms.libvirt.volumes import Volume


class Making:
    """Creates one machine on its host."""

    def __init__(
        self, deployment: Deployment, resource: Resource, bindings: Mapping[str, str]
    ) -> None:
        self.deployment, self.resource, self.bindings = deployment, resource, bindings
        self.machine: Machine = resource.body
        self.place = resource.place
        self.uuid = str(self.place["uuid"])
        self.domain_name = str(self.place["domain"])
        self._console: Console | None = None

    @property
    def host(self) -> Host:
        return self.deployment.host(self.place)

    @property
    def driver(self) -> Driver:
        """What differs for its kind of machine."""
        return driver_of(self.host)

    def steps(self) -> Steps:
        """Disks, definition, start, first boot, and cleaning up after it."""
        name, on = self.machine.name, f"on {self.place['host']}"
        yield Step(f"make the disks of {name} {on}", self.make_disks)
        yield Step(f"define {name} {on}", self.define)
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
        self._start_over_if_changed()
        self._system_disk()
        self._data_disk()

    def _start_over_if_changed(self) -> None:
        """If the first boot's texts changed since it began, start over with a new system disk."""
        domain = domains.find(self.host, self.uuid)
        if domain is None or metadata.of_domain(domain).get("seed") == self._seed_mark():
            return
        if domains.is_on(domain):
            domains.cut_off(self.host, domain)
        domains.undefine(self.host, domain)
        self._remove_own("os")

    def _remove_own(self, use: str) -> None:
        if use in self.place["volumes"]:
            volumes.remove(self.host, *self.place["volumes"][use])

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
            )
        base = self.deployment.beside(disk.base)
        local = Path(base)
        if self.host.is_local or not local.is_file():
            try:
                return volumes.existing(self.host, pool, base)
            except PlatformError:
                if not local.is_file():
                    raise
        with self.host.making:
            suffix = self.deployment.naming.image_suffix
            return self.driver.upload_image(self.host, pool, local, suffix)

    def _data_disk(self) -> Volume | None:
        disk = self.machine.guest.data_disk
        if disk is None:
            return None
        if disk.volume_id is not None:
            return self._existing(disk)
        own = data.own(self.host, self.place, data.DATA)
        assert own is not None  # noqa: S101 - `resources.complete` names one wherever none is given
        pool, name = own
        found = volumes.find(self.host, pool, name)
        if found is not None:
            return found
        self._refuse_lost_data(f"{pool}/{name}")
        return self.driver.make(self.host, pool, name, disk.size)

    def _refuse_lost_data(self, volume: str) -> None:
        """Refuse if lost data cannot be copied from other members: a standalone server has none."""
        known = self.deployment.recorded().get(self.resource.address)
        # The record's values are from when it was last ready, whatever is happening to it now.
        if known is not None and DATA_DISK in known.values and self.resource.only_copy:
            raise Refused(
                f"the data disk of {self.machine.name} ({volume}) is gone, and with it the only"
                " copy of its data",
                hint="restore the volume; to start without the data, remove the module, run"
                " `pgstead up`, and add it again",
            )

    def _existing(self, disk: Disk) -> Volume:
        assert disk.volume_id is not None  # noqa: S101 - the callers looked
        return volumes.existing(self.host, disk.pool or self.host.pool, disk.volume_id)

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
        seed = self.driver.upload_seed(self.host, pool, name, boot.files)
        xml = self.driver.xml(self._domain(seed))
        with explained(f"definition of {self.domain_name}", self.host.name):
            made = self.host.connection.defineXMLFlags(xml, libvirt.VIR_DOMAIN_DEFINE_VALIDATE)
            made.setAutostart(int(self.machine.guest.autostart))

    def _domain(self, seed: Volume) -> Domain:
        host = self.host
        parts = Parts(
            disks=self._disks(),
            wires=[networks.wire(host, nic) for nic in self.machine.guest.nics],
            seed=DomainDisk(seed.pool, seed.name, seed.format, SEED_DEVICE, "", path=seed.path),
            virt_type=self.deployment.virt_type(host),
            mark=self._seed_mark(),
        )
        return describing.domain(self.deployment, self.resource, parts)

    def _disks(self) -> list[DomainDisk]:
        """The machine's disks, the system's first."""
        found, disk = self._system_disk(), self.machine.guest.data_disk
        disks = [_disk(found, OS_DEVICE, OS_SERIAL, boot=True)]
        extra = self._data_disk()
        if disk is not None and extra is not None:
            disks.append(_disk(extra, DATA_DEVICE, DATA_SERIAL, mount=disk.mount))
        return disks

    def _first_boot(self) -> FirstBoot:
        nics = self.deployment.networked(self.machine, self.host)
        return describing.first_boot_of(
            self.deployment, self.host, self.machine, nics, bindings=self.bindings
        )

    def _seed_mark(self) -> str:
        return describing.mark(self._first_boot())

    # -- first boot

    def start(self) -> None:
        """Start it with its console open, so that no output is lost."""
        domain = self.deployment.domain(self.place)
        if domains.is_on(domain):
            domains.start(self.host, domain)
            return
        self._console = self.driver.start(self.host, domain)

    def wait_first_boot(self) -> None:
        """Wait until cloud-init has succeeded; if it fails, report its errors."""
        if self._is_set_up():
            return
        domain = self.deployment.domain(self.place)
        console = self._console or Console(self.host.connection, domain)
        guest = self.deployment.guest(self.resource, domain)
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

    def wait_ready(self) -> None:
        """Wait until it answers and its services are ready."""
        guest = self.deployment.guest(self.resource)
        guest.wait_reached(self.deployment.settings.boot_deadline)
        settle(guest, self.resource)
        guest.wait_ready(self.machine.software.services)

    def _is_set_up(self) -> bool:
        """Whether it exists and its first boot has ended: then that boot's disk is gone."""
        domain = domains.find(self.host, self.uuid)
        return domain is not None and not self.driver.has_seed(domains.config(domain))


def _disk(
    volume: Volume, device: str, serial: str, *, boot: bool = False, mount: str | None = None
) -> DomainDisk:
    return DomainDisk(
        volume.pool, volume.name, volume.format, device, serial, boot, volume.path, mount
    )
