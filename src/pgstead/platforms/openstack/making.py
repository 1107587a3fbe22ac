"""The steps that create a machine. Each can be run again at any point, by another process."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from pgstead.engine.resource import Resource, Step, Steps
from pgstead.machine import Machine
from pgstead.platforms.guests.attributes import ADMIN, IMAGE, INTERFACES, SOFTWARE
from pgstead.platforms.openstack import groups, ports, servers, user_data
from pgstead.platforms.openstack.deployment import Deployment
from pgstead.platforms.openstack.disks import Disks, MachineDisks
from pgstead.platforms.openstack.naming import ADDRESS, KEY, USER
from pgstead.platforms.openstack.observe import noted
from pgstead.platforms.openstack.servers import Server
from pgstead.platforms.openstack.setting_up import SettingUp, is_set_up
from pgstead.platforms.openstack.volumes import Volume

BEGUN = f"{KEY}user_data"
"""Metadata of a server: a digest of the texts that it was created with."""

_NOTED = (IMAGE, INTERFACES, ADMIN, SOFTWARE)
"""Attributes that a server does not show, or that cannot be read: they are written into its
metadata."""


class Making:
    """Creates one machine. Later steps of the same run use what earlier ones found."""

    def __init__(
        self, deployment: Deployment, resource: Resource, bindings: Mapping[str, str]
    ) -> None:
        self.deployment, self.resource, self.bindings = deployment, resource, bindings
        self.machine: Machine = resource.body
        self.name = self.machine.name
        self._new = deployment.begin(self.name)
        self.disks = MachineDisks(deployment, resource, new=self._new)
        self._ports: tuple[str, ...] | None = None
        self._looked = self._new
        self._server: Server | None = None

    def steps(self) -> Steps:
        """Volumes, ports, the server, then its software."""
        name = self.name
        yield Step(f"make the volumes and ports of {name}", self.make_parts)
        yield Step(f"make the server of {name}", self.make_server)
        yield Step(f"wait until the server of {name} runs", self.wait_made)
        if not self.machine.guest.running:
            yield Step(f"shut {name} down", self.stop)
            return
        parts = (self.deployment, self.resource, self.bindings, self.disks, self._found)
        yield from SettingUp(*parts).steps()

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
        self._ports = ports.ensure(self.deployment, self.machine, new=self._new)

    def _begins_anew(self, server: Server) -> bool:
        """Whether a server must be replaced: it failed, was forgotten, or was made differently."""
        if is_set_up(server):
            return False
        disks = None if server.status == servers.ERROR else self.disks.find()
        if disks is None or server.about.get(BEGUN) != self._mark(self._text(disks)):
            return True
        now = servers.settled(self.deployment, server)
        return now is None or now.status in (servers.BUILD, servers.ERROR)

    def make_server(self) -> None:
        """Request the server, unless there is one already."""
        if self._found() is not None:
            return
        disks = self.disks.wait_usable()
        self._server = servers.make(self.deployment, self._request(disks))

    def _request(self, disks: Disks) -> dict[str, Any]:
        deployment, cloud = self.deployment, self.machine.guest.cloud
        content = self._text(disks)
        user_data.check_fits(self.machine, content)
        group = groups.server_group(deployment, self.machine)
        connected = self._ports or ports.ensure(deployment, self.machine)
        return {
            "name": deployment.naming.server(self.name),
            "flavor_id": deployment.catalog.flavor(cloud.flavor or "").id,
            "networks": [{"port": port} for port in connected],
            "key_name": cloud.key_pair,
            "availability_zone": self.disks.zone,
            "user_data": user_data.packed(content),
            "has_config_drive": deployment.settings.config_drive,
            "metadata": self._about(content),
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

    def _about(self, content: str) -> dict[str, str]:
        values = self.resource.values
        return {
            **self.deployment.naming.metadata(self.name),
            BEGUN: self._mark(content),
            ADDRESS: self.machine.address,
            USER: str(self.machine.guest.admin.user),
            **{noted(key): str(values[key]) for key in _NOTED if key in values},
        }

    def _text(self, disks: Disks) -> str:
        return user_data.text(self.deployment, self.machine, self.bindings, disks.data_ids)

    def _mark(self, content: str) -> str:
        return user_data.mark(content, self.bindings)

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
