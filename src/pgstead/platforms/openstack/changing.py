"""The steps that change a machine: grow volumes, change its flavor, update its software."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial

from pgstead.engine.resource import EVERY_SERVICE, Resource, Step, Steps
from pgstead.errors import PlatformError, Refused
from pgstead.machine import Disk, Machine, OnChange
from pgstead.platforms.guests import attributes
from pgstead.platforms.guests.running_machine import RunningMachine
from pgstead.platforms.guests.updating import SoftwareUpdate, settle
from pgstead.platforms.openstack import groups, ports, resources, servers, volumes
from pgstead.platforms.openstack.deployment import Deployment
from pgstead.platforms.openstack.servers import Server
from pgstead.platforms.openstack.setting_up import SettingUp, is_set_up
from pgstead.platforms.openstack.volumes import Volume


class Changing:
    """Changes one machine."""

    def __init__(self, deployment: Deployment, resource: Resource) -> None:
        self.deployment, self.resource = deployment, resource
        self.machine: Machine = resource.body
        self.name = self.machine.name
        self.software = SoftwareUpdate(resource, self._guest)

    def steps(self, changed: Mapping[str, OnChange]) -> Steps:
        """Hardware first, then files, then restarts."""
        name = self.name
        if resources.ACCESS in changed:
            yield Step(f"set the security groups of {name}", self._set_access)
        for key, use in ((attributes.OS_DISK, volumes.OS), (attributes.DATA_DISK, volumes.DATA)):
            if key in changed:
                yield Step(f"grow the {use} disk of {name}", partial(self._grow, use))
        if not self.machine.guest.running:
            yield Step(f"shut {name} down", self._stop, stops=EVERY_SERVICE)
            return
        yield from self._started(changed)

    def _started(self, changed: Mapping[str, OnChange]) -> Steps:
        name = self.name
        software = {key: effect for key, effect in changed.items() if attributes.is_inside(key)}
        if resources.FLAVOR in changed:
            push = partial(self.software.push_before_restart, software)
            yield Step(f"push files to {name}", push)
            yield Step(f"give {name} another flavor", self._resize, stops=EVERY_SERVICE)
            yield Step(f"start {name}", self._start)
        elif attributes.POWER in changed:
            yield Step(f"start {name}", self._start)
            if not is_set_up(self._server()):  # it was created, and not started
                yield from SettingUp(self.deployment, self.resource, {}).steps()
                return
        elif software:
            yield from self.software.steps(software)
            return
        else:
            return
        yield Step(f"wait until {name} is ready", self._wait_ready)

    def _set_access(self) -> None:
        groups.ensure(self.deployment)
        ports.set_groups(self.deployment, self.machine)

    def _grow(self, use: str) -> None:
        """Grow the volume, then its file system; a detached volume is attached first.

        Raises `Refused` for a smaller size.
        """
        guest, server = self.machine.guest, self._server()
        disk = guest.os_disk if use == volumes.OS else guest.data_disk
        assert disk is not None  # noqa: S101 - a key without a disk there is none
        assert disk.size is not None  # noqa: S101 - a key without a size there is none
        volume = self._volume(disk, use)
        if server.id not in volume.servers:
            volumes.wait_usable(self.deployment, volume)
            servers.attach(self.deployment, server, volume.id)
            volume = volumes.wait_usable(self.deployment, volume, server.id)
        self._enlarge(volume, disk)
        there = self._guest()
        if not server.is_on or there.reach is None:
            return
        if use == volumes.OS:
            there.grow_root(disk.size)
        elif disk.mount:
            there.grow(disk.mount, disk.size)

    def _enlarge(self, volume: Volume, disk: Disk) -> None:
        assert disk.size is not None  # noqa: S101 - a key without a size there is none
        if disk.size < volume.size:
            raise Refused(
                f"the {disk.name} disk of {self.name} has {volume.size} GiB and cannot shrink to"
                f" {disk.size} GiB without losing what is on it",
                hint=f"set its size to {volume.size} GiB",
            )
        if disk.size > volume.size:
            volumes.extend(self.deployment, volume, disk.size)

    def _volume(self, disk: Disk, use: str) -> Volume:
        if disk.volume_id is not None:
            return volumes.existing(self.deployment, disk.volume_id)
        found = volumes.find(self.deployment, self.name, use)
        if found is None:
            raise PlatformError(f"the {use} volume of {self.name} is gone from the cloud")
        return found

    def _resize(self) -> None:
        flavor = self.deployment.catalog.flavor(self.machine.guest.cloud.flavor or "")
        servers.resize(self.deployment, self._server(), flavor.id, flavor.name)

    def _start(self) -> None:
        servers.start(self.deployment, self._server())

    def _stop(self) -> None:
        servers.stop(self.deployment, self._server())

    def _wait_ready(self) -> None:
        guest = self._guest()
        guest.wait_reached(self.deployment.settings.boot_deadline)
        settle(guest, self.resource)
        guest.wait_ready(self.machine.software.services)

    def _server(self) -> Server:
        return servers.require(self.deployment, self.name)

    def _guest(self) -> RunningMachine:
        return self.deployment.guest(self.machine)
