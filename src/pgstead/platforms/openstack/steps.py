"""The steps that create, set up, change and remove a machine on OpenStack.

Each can be run again at any point, by another process. Only the stack's own servers, ports and
volumes are removed.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any

from pgstead.agent.common.progress import Amount
from pgstead.engine.resource import EVERY_SERVICE, Data, Recorded, Resource, Step, Steps
from pgstead.errors import NotReady, PgsteadError, PlatformError
from pgstead.machine import Disk, Machine, OnChange
from pgstead.platforms.cloud_init.progress import installation_progress
from pgstead.platforms.cloud_init.script import DONE, FAILED
from pgstead.platforms.guests import attributes
from pgstead.platforms.guests.installation import lay_down
from pgstead.platforms.guests.running_machine import POLL, RunningMachine
from pgstead.platforms.guests.steps import (
    SoftwareUpdate,
    cannot_shrink,
    fate,
    let_go,
    settle,
    sized_disk,
)
from pgstead.platforms.openstack import groups, ports, resources, servers, user_data, volumes
from pgstead.platforms.openstack.deployment import Deployment
from pgstead.platforms.openstack.disks import Disks, MachineDisks
from pgstead.platforms.openstack.names import ADDRESS, KEY, USER
from pgstead.platforms.openstack.observe import noted
from pgstead.platforms.openstack.servers import Server
from pgstead.platforms.openstack.user_data import UserData
from pgstead.platforms.openstack.volumes import Volume
from pgstead.run import tail
from pgstead.waiting import wait

BEGUN = f"{KEY}user_data"
"""Metadata of a server: a digest of the texts that it was created with."""

SET_UP = f"{KEY}set_up"
"""Metadata of a server whose machine has been set up."""

_LINES = 15


def is_set_up(server: Server) -> bool:
    """Whether its machine has been set up."""
    return SET_UP in server.about


class SettingUp:
    """Sets up one machine on its server; of a `new` one, earlier runs have left nothing."""

    def __init__(
        self,
        deployment: Deployment,
        resource: Resource,
        bindings: Mapping[str, str],
        *,
        new: bool = False,
    ) -> None:
        self.deployment, self.resource, self.bindings = deployment, resource, bindings
        self.machine: Machine = resource.body
        self.name = self.machine.name
        self.disks = MachineDisks(deployment, resource, new=new)
        self._server: Server | None = None

    def steps(self) -> Steps:
        """First boot, software, readiness."""
        name = self.name
        if self.deployment.reach_of is None:
            yield Step(f"wait for the first boot of {name}", self.wait_first_boot)
            return
        yield Step(f"wait until {name} answers", self.wait_reached)
        yield Step(f"set up {name}", self.set_up)
        yield Step(f"wait until {name} is ready", self.wait_ready)

    def wait_reached(self) -> None:
        """Wait until it answers, and cloud-init has ended."""
        guest = self._guest()
        guest.wait_reached(self.deployment.settings.boot_deadline)
        if is_set_up(self.server):
            return
        wait(
            lambda: self._first_boot_ended(guest),
            deadline=self.deployment.settings.cloud_init_deadline,
            what=f"the first boot of {guest.name}",
            progress=self._progress,
            interval=POLL,
        )

    def _first_boot_ended(self, guest: RunningMachine) -> bool:
        try:
            errors = guest.first_boot_errors()
        except PgsteadError:
            return False
        if errors:
            raise PlatformError(
                f"the first boot of {guest.name} failed: {'; '.join(errors)}",
                hint="in the machine, /var/log/cloud-init-output.log has details",
            )
        return errors is not None

    def set_up(self) -> None:
        """Install and configure everything, once."""
        if not is_set_up(self.server):
            disks = self.disks.require()
            resource = replace(self.resource, body=disks.applied_to(self.machine))
            lay_down(self.deployment.guest(resource), self.bindings, disks.data_ids)
            self._note()

    def wait_ready(self) -> None:
        """Wait until its services are ready."""
        settle(self._guest(), self.resource)

    def wait_first_boot(self) -> None:
        """Without access: wait until the console reports that the first boot has succeeded."""
        seconds = self.deployment.settings.cloud_init_deadline
        if is_set_up(self.server):
            return
        if seconds:
            wait(
                self._heard,
                deadline=seconds,
                what=f"{self.name} to report the end of its first boot on its console",
                error=self._last_said,
                progress=self._progress,
                interval=POLL,
            )
        self._note()

    def _heard(self) -> bool:
        try:
            said = servers.console(self.deployment, self.server)
        except PgsteadError:  # `_last_said` reports it at the deadline
            return False
        if FAILED in said:
            raise PlatformError(
                f"the first boot of {self.name} failed:\n{tail(said, _LINES)}",
                hint="`openstack console log show` shows everything; delete the server to start"
                " over",
            )
        return DONE in said

    def _progress(self) -> list[Amount]:
        return installation_progress(servers.console(self.deployment, self.server))

    def _last_said(self) -> str:
        try:
            return tail(servers.console(self.deployment, self.server)) or "it says nothing"
        except PgsteadError as error:
            return f"{error.message}; cloud_init_deadline: 0 does without"

    def _note(self) -> None:
        """Note that it is set up: first on the data volume, which matters more."""
        self.disks.note_data(self.disks.require())
        servers.note(self.deployment, self.server, {SET_UP: "yes"})

    @property
    def server(self) -> Server:
        """The machine's server, as these steps first found or created it."""
        if self._server is None:
            self._server = servers.require(self.deployment, self.name)
        return self._server

    def _guest(self) -> RunningMachine:
        return self.deployment.guest(self.resource)


class Making(SettingUp):
    """Creates one machine. Later steps of the same run use what earlier ones found."""

    def __init__(
        self, deployment: Deployment, resource: Resource, bindings: Mapping[str, str]
    ) -> None:
        self._new = self._looked = deployment.begin(resource.body.name)
        super().__init__(deployment, resource, bindings, new=self._new)
        self._ports: tuple[str, ...] | None = None

    def steps(self) -> Steps:
        """Volumes, ports, the server, then its software."""
        name = self.name
        yield Step(f"make the volumes and ports of {name}", self.make_parts)
        yield Step(f"make the server of {name}", self.make_server)
        yield Step(f"wait until the server of {name} runs", self.wait_made)
        if not self.machine.guest.running:
            yield Step(f"shut {name} down", self.stop)
            return
        yield from super().steps()

    def make_parts(self) -> None:
        """Create groups, volumes and ports, unless they exist; volumes are not waited for."""
        groups.ensure_once(self.deployment)
        server = self._found()
        if server is not None and not self._begins_anew(server):
            return
        if server is not None:  # it never worked, and data is never on the system's disk
            servers.delete(self.deployment, server)
            self._server = None
            self.disks.remove_system()
        self.disks.request()
        if not self._new:
            servers.finish_deletions(self.deployment, self.name)
        self._ports = ports.ensure(self.deployment, self.machine, new=self._new)

    def _begins_anew(self, server: Server) -> bool:
        """Whether a server must be replaced: it failed, was forgotten, or was made differently."""
        if is_set_up(server):
            return False
        disks = None if server.status == servers.ERROR else self.disks.find()
        if disks is None or server.about.get(BEGUN, "") not in self._marks(disks):
            return True
        now = servers.settled(self.deployment, server)
        return now is None or now.status in (servers.BUILD, servers.ERROR)

    def _marks(self, disks: Disks) -> Iterator[str]:
        """The marks of a server with the wanted texts; its data volume may have been new then."""
        yield self._mark(self._user_data(disks))
        if disks.data is not None and disks.data.holds_data:
            unused = replace(disks.data, holds_data=False)
            yield self._mark(self._user_data(replace(disks, data=unused)))

    def make_server(self) -> None:
        """Request the server, unless there is one already."""
        if self._found() is not None:
            return
        disks = self.disks.wait_usable()
        self._server = servers.make(self.deployment, self._request(disks))

    def _request(self, disks: Disks) -> dict[str, Any]:
        deployment, cloud = self.deployment, self.machine.guest.cloud
        data = self._user_data(disks)
        user_data.check_fits(self.machine, data, deployment.catalog.metadata_quota)
        group = groups.server_group(deployment, self.machine)
        connected = self._ports or ports.ensure(deployment, self.machine)
        return {
            "name": deployment.naming.server(self.name),
            "flavor_id": deployment.catalog.flavor(cloud.flavor or "").id,
            "networks": [{"port": port} for port in connected],
            "key_name": cloud.key_pair,
            "availability_zone": self.disks.zone,
            "user_data": user_data.packed(data.text),
            "has_config_drive": deployment.settings.config_drive,
            "metadata": self._about(data),
            "tags": [deployment.naming.tag, deployment.naming.name_tag],
            "scheduler_hints": {"group": group} if group else None,
            **self._boots(disks),
        }

    def _boots(self, disks: Disks) -> dict[str, Any]:
        """What it boots from, and its data disk, which is attached from the start."""
        base = self.machine.guest.os_disk.base or ""
        image = None if disks.system else self.deployment.catalog.image(base).id
        if image is not None and disks.data is None:
            return {"image_id": image}
        devices = [_device(disks.system, 0) if disks.system else _local(image)]
        if disks.data is not None:
            devices.append(_device(disks.data, -1))
        return {"image_id": image, "block_device_mapping": devices}

    def _about(self, data: UserData) -> dict[str, str]:
        values = self.resource.values
        return {
            **self.deployment.naming.metadata(self.name),
            **data.metadata,
            BEGUN: self._mark(data),
            ADDRESS: self.machine.address,
            USER: str(self.machine.guest.admin.user),
            **{noted(key): str(values[key]) for key in attributes.NOTED if key in values},
        }

    def _user_data(self, disks: Disks) -> UserData:
        machine = disks.applied_to(self.machine)
        return user_data.of_machine(self.deployment, machine, self.bindings, disks.data_ids)

    def _mark(self, data: UserData) -> str:
        return user_data.mark(data, self.bindings)

    def wait_made(self) -> None:
        """Wait until it runs, or the cloud says why it cannot."""
        server = self._found() or servers.require(self.deployment, self.name)
        if not is_set_up(server):
            servers.wait_made(self.deployment, server)
        elif self.machine.guest.running:
            servers.start(self.deployment, server)

    def stop(self) -> None:
        """Stop a machine that should not run."""
        servers.stop(self.deployment, servers.require(self.deployment, self.name))

    def _found(self) -> Server | None:
        """The server, as these steps found or created it."""
        if not self._looked:
            self._server, self._looked = servers.find(self.deployment, self.name), True
        return self._server


def _device(volume: Volume, index: int) -> dict[str, Any]:
    """A volume as a disk of a server; it stays when the server is deleted."""
    return {
        "boot_index": index,
        "uuid": volume.id,
        "source_type": "volume",
        "destination_type": "volume",
        "delete_on_termination": False,
    }


def _local(image: str | None) -> dict[str, Any]:
    return {
        "boot_index": 0,
        "uuid": image,
        "source_type": "image",
        "destination_type": "local",
        "delete_on_termination": True,
    }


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
        for key, use in attributes.DISKS.items():
            if key in changed:
                yield Step(f"grow the {use} disk of {name}", partial(self._grow, key))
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

    def _grow(self, key: str) -> None:
        """Grow the volume, then its file system; a detached volume is attached first.

        Raises `Refused` for a smaller size.
        """
        server = self._server()
        disk, size = sized_disk(self.machine, key)
        volume = self._volume(disk, attributes.DISKS[key])
        if server.id not in volume.servers:
            volumes.wait_usable(self.deployment, volume)
            servers.attach(self.deployment, server, volume.id)
            volume = volumes.wait_usable(self.deployment, volume, server.id)
        if size < volume.size:
            raise cannot_shrink(self.name, disk, volume.size)
        if size > volume.size:
            volumes.extend(self.deployment, volume, size)
        if server.is_on:
            self._guest().grow(key, disk.mount, size)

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

    def _server(self) -> Server:
        return servers.require(self.deployment, self.name)

    def _guest(self) -> RunningMachine:
        return self.deployment.guest(self.resource)


def remove(deployment: Deployment, recorded: Recorded, data: Data) -> Steps:
    """Stop and remove the machine, its own ports and volumes; its data only if told so."""
    place = recorded.place
    if "machine" not in place:  # nothing was created
        return
    name = str(place["machine"])

    def stop() -> None:
        """Stop it cleanly if its data stays, so that file systems are written out."""
        server = servers.find(deployment, name)
        if server is None or not server.is_on:
            return
        let_go(deployment.reach(place))
        if data is not Data.DELETE:
            with suppress(NotReady):  # its time is over
                servers.stop(deployment, server)

    def delete_server() -> None:
        server = servers.find(deployment, name)
        if server is not None:
            servers.delete(deployment, server)
        servers.finish_deletions(deployment, name)

    rest = partial(_delete_rest, deployment, name, data)
    yield Step(f"stop {name}", stop, stops=EVERY_SERVICE)
    yield Step(f"delete the server of {name}", delete_server)
    kept = None if data is Data.DELETE else volumes.find(deployment, name, volumes.DATA)
    stays = fate(data, kept.name) if kept else ""
    yield Step(f"delete the ports and volumes of {name}{stays}", rest)


def _delete_rest(deployment: Deployment, name: str, data: Data) -> None:
    if data is Data.ASIDE:
        volumes.put_aside(deployment, name)
    # Ports are created with their machines, so this one's are in the list from the beginning.
    ports.delete_all(deployment, name, data)
    for use in (volumes.OS, volumes.DATA) if data is Data.DELETE else (volumes.OS,):
        for volume in volumes.of_machine(deployment, name, use):
            volumes.delete(deployment, volume)
