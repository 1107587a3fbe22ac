"""The volumes of one machine: create, find, and wait for them."""

from __future__ import annotations

from dataclasses import dataclass

from pgstead.engine.resource import Resource
from pgstead.errors import PlatformError
from pgstead.machine import Machine
from pgstead.platforms.cloud_init.script import with_used_disk
from pgstead.platforms.guests.steps import refuse_lost_data
from pgstead.platforms.openstack import volumes
from pgstead.platforms.openstack.deployment import Deployment
from pgstead.platforms.openstack.volumes import Volume

UNUSABLE = ("error", "error_deleting", volumes.DELETING, *volumes.MAKING)
"""Statuses of a volume that will never be usable, once its time is up."""


@dataclass(frozen=True, slots=True)
class Disks:
    """Volumes of a machine; None where it has none for that use."""

    system: Volume | None
    data: Volume | None

    def applied_to(self, machine: Machine) -> Machine:
        """The machine as it is set up with these volumes."""
        data = self.data
        return with_used_disk(machine, data.id) if data and data.holds_data else machine

    @property
    def data_ids(self) -> tuple[str, ...]:
        """The data disk's names in /dev/disk/by-id: by virtio-blk, virtio-scsi, SATA, other SCSI.

        QEMU cuts the volume's id off after 20 characters, and for SCSI where libvirt gives it
        no name of its own (QEMU, hw/scsi/scsi-disk.c).
        """
        if self.data is None:
            return ()
        ident = self.data.id
        return (
            f"virtio-{ident[:20]}",
            f"scsi-0QEMU_QEMU_HARDDISK_{ident}",
            f"scsi-0QEMU_QEMU_HARDDISK_{ident[:20]}",
            f"ata-QEMU_HARDDISK_{ident[:20]}",
            f"wwn-0x{ident.replace('-', '')}",
        )


class MachineDisks:
    """Creates and finds the volumes of one machine; a `new` one has none from earlier runs."""

    def __init__(self, deployment: Deployment, resource: Resource, *, new: bool = False) -> None:
        self.deployment, self.resource = deployment, resource
        self.machine: Machine = resource.body
        self._new, self._known = new, dict[str, Volume]()

    @property
    def zone(self) -> str | None:
        """The availability zone that the machine should be in."""
        zone = self.machine.guest.cloud.availability_zone or self.resource.place.get("zone")
        return str(zone) if zone else None

    def request(self) -> None:
        """Request the missing volumes, without waiting for them."""
        guest = self.machine.guest
        if self._own_system and self._found(volumes.OS) is None:
            image = self.deployment.catalog.image(guest.os_disk.base or "")
            self._make(volumes.OS, max(guest.os_disk.size or 0, image.least), image.id)
        if self._own_data and self._found(volumes.DATA) is None:
            name = self.deployment.naming.volume(self.machine.name, volumes.DATA)
            volume = f"the data volume of {self.machine.name} ({name})"
            refuse_lost_data(self.resource, self.deployment.recorded(), volume)
            size = guest.data_disk.size if guest.data_disk else None
            self._make(volumes.DATA, size or 1, None)

    def find(self) -> Disks | None:
        """The wanted volumes; None while one of them is missing."""
        guest = self.machine.guest
        system = data = None
        if guest.os_disk.volume_id is not None:
            system = volumes.existing(self.deployment, guest.os_disk.volume_id)
        elif self._own_system and (system := self._found(volumes.OS)) is None:
            return None
        if guest.data_disk is not None and guest.data_disk.volume_id is not None:
            data = volumes.existing(self.deployment, guest.data_disk.volume_id)
        elif self._own_data and (data := self._found(volumes.DATA)) is None:
            return None
        return Disks(system, data)

    def require(self) -> Disks:
        """The wanted volumes. Raises `PlatformError` while one of them is missing."""
        found = self.find()
        if found is None:
            raise PlatformError(
                f"a volume of {self.machine.name} is gone from the cloud",
                hint="run the same command again: it makes a new one, or refuses where that would"
                " lose data",
            )
        return found

    def wait_usable(self) -> Disks:
        """Wait until a server can use them."""
        found = self.require()
        for volume, own in ((found.system, self._own_system), (found.data, self._own_data)):
            if volume is not None:
                if own:
                    volumes.release_reservations(self.deployment, volume)
                volumes.wait_usable(self.deployment, volume)
        return found

    def remove_system(self) -> None:
        """Delete the system's own volume, so that a new system can be created."""
        found = self._found(volumes.OS) if self._own_system else None
        if found is not None:
            volumes.delete(self.deployment, found)
            self._known.pop(volumes.OS, None)

    def note_data(self, disks: Disks) -> None:
        """Note on the data volume that it holds data."""
        if self._own_data and disks.data is not None:
            volumes.note(self.deployment, disks.data, volumes.HOLDS, "yes")

    @property
    def _own_system(self) -> bool:
        """Whether the system is on a volume that the stack creates."""
        guest = self.machine.guest
        return bool(guest.cloud.boot_from_volume) and guest.os_disk.volume_id is None

    @property
    def _own_data(self) -> bool:
        disk = self.machine.guest.data_disk
        return disk is not None and disk.volume_id is None

    def _found(self, use: str) -> Volume | None:
        if use not in self._known:
            if self._new:
                return None
            found = volumes.find(self.deployment, self.machine.name, use)
            if found is not None and self._is_unused(found):
                found = self._unless_unusable(found)
            if found is None:
                return None
            self._known[use] = found
        return self._known[use]

    def _is_unused(self, found: Volume) -> bool:
        """Whether it cannot hold data: no machine was ever set up with it."""
        known = self.deployment.recorded().get(self.resource.address)
        begun = known is None or known.status == "creating"
        return found.use == volumes.OS or (begun and not found.holds_data)

    def _unless_unusable(self, found: Volume) -> Volume | None:
        """The volume; None, and deleted, if the cloud failed to create it or forgot it."""
        now = volumes.settled(self.deployment, found)
        if now is not None and now.status in UNUSABLE:
            volumes.give_up(self.deployment, now)
            return None
        return now

    def _make(self, use: str, size: int, image: str | None) -> None:
        self._known[use] = volumes.make(
            self.deployment,
            self.machine.name,
            use,
            size,
            image=image,
            kind=self.machine.guest.cloud.volume_type,
            zone=self.deployment.settings.volume_zone or self.zone,
        )
