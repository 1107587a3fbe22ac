"""Machines on libvirt hosts: completed with the platform's settings, and as resources."""

from __future__ import annotations

import json
import os
from collections.abc import Mapping
from dataclasses import asdict, replace
from typing import Any

from pgstead.engine.resource import Attribute, Recorded, Resource
from pgstead.machine import Capacity, Disk, Machine, Nic, OnChange
from pgstead.platforms import software
from pgstead.platforms.base import Digest
from pgstead.platforms.cloud_init.places import conventional
from pgstead.platforms.guests import attributes
from pgstead.platforms.libvirt.connection import Host
from pgstead.platforms.libvirt.deployment import Deployment
from pgstead.platforms.libvirt.drivers import driver_of
from pgstead.platforms.libvirt.names import Naming
from pgstead.spec.libvirt import LibvirtPlatform

AUTOSTART, VCPUS, MEMORY = "autostart", "vcpus", "memory"
RESERVED = "reserved"


def complete(machine: Machine, settings: LibvirtPlatform, host: Host, naming: Naming) -> Machine:
    """The machine with real paths, and with the platform's settings where it has none."""
    real = conventional(machine)
    guest = real.guest
    admin, data_disk = guest.admin, attributes.data_disk(real, settings.data_size)
    nics = enumerate(guest.nics or (Nic(real.address),))
    whole = replace(
        guest,
        os_disk=_os_disk(guest.os_disk, settings, host),
        data_disk=data_disk and replace(data_disk, pool=data_disk.pool or host.pool),
        nics=tuple(_nic(nic, n, naming.mac(real.name, n), settings, host) for n, nic in nics),
        admin=replace(
            admin,
            user=admin.user or settings.admin.user,
            public_key=admin.public_key or settings.admin.public_key,
        ),
        seed_pool=guest.seed_pool or host.pool,
    )
    return replace(real, guest=driver_of(host).fit(whole))


def _os_disk(disk: Disk, settings: LibvirtPlatform, host: Host) -> Disk:
    if disk.volume_id is not None:
        return replace(disk, pool=disk.pool or host.pool)
    return replace(
        disk,
        base=disk.base or host.image,
        size=disk.size or settings.os_size,
        pool=disk.pool or host.pool,
    )


def _nic(nic: Nic, number: int, mac: str, settings: LibvirtPlatform, host: Host) -> Nic:
    free = (nic.network_id, nic.network_name, nic.macvtap) == (None, None, None)
    return replace(
        nic,
        macvtap=host.macvtap if free else nic.macvtap,
        network_name=host.network if free and not host.macvtap else nic.network_name,
        mac=(nic.mac or mac).lower(),
        prefix_length=nic.prefix_length or settings.prefix_length,
        gateway=nic.gateway or (settings.gateway if number == 0 else None),
        dns_servers=nic.dns_servers or settings.dns_servers,
    )


def resource(
    machine: Machine,
    deployment: Deployment,
    host: str,
    digest: Digest,
    records: Mapping[str, Recorded],
) -> Resource:
    """The resource of a machine, completed for that host."""
    whole = complete(machine, deployment.settings, deployment.hosts.get(host), deployment.naming)
    guest, recorded = whole.guest, records.get(f"{attributes.KIND}.{machine.name}")
    own = {
        VCPUS: Attribute(guest.size.vcpus, OnChange.RESTART, "processors"),
        MEMORY: Attribute(guest.size.memory, OnChange.RESTART, "memory in MiB"),
        AUTOSTART: Attribute(guest.autostart, OnChange.RELOAD, "start with its host"),
        RESERVED: Attribute(True, OnChange.RELOAD, "addresses reserved in the network's DHCP"),
    }
    found = attributes.outside(
        whole, digest, recorded, image=image(whole, recorded), interfaces=interfaces(whole), own=own
    )
    found |= attributes.inside(whole, digest, sees_inside=deployment.reach_of is not None)
    return attributes.machine_resource(whole, found, _place(whole, host, deployment.naming))


def _place(machine: Machine, host: str, naming: Naming) -> dict[str, Any]:
    """Where it is, and which volumes are the stack's own: only those that it creates."""
    guest = machine.guest
    own = {}
    if guest.os_disk.volume_id is None:
        own["os"] = [guest.os_disk.pool, naming.volume(machine.name, "os")]
    if guest.data_disk is not None and guest.data_disk.volume_id is None:
        own["data"] = [guest.data_disk.pool, naming.volume(machine.name, "data")]
    own["seed"] = [guest.seed_pool, guest.seed_name or naming.volume(machine.name, "seed", ".iso")]
    return {
        "machine": machine.name,
        "host": host,
        "domain": naming.domain(machine.name),
        "uuid": naming.uuid("domain", machine.name),
        "address": machine.address,
        "volumes": own,
    }


def capacity(machine: Machine, recorded: Recorded | None) -> Capacity:
    """Of a complete machine: the lower of what it has and what it will get."""

    def lower(key: str, wanted: int) -> int:
        has = recorded.values.get(key) if recorded else None
        return min(has, wanted) if isinstance(has, int) else wanted

    size, room = machine.guest.size, attributes.data_room(machine)
    return Capacity(lower(MEMORY, size.memory), lower(VCPUS, size.vcpus), room)


def image(machine: Machine, recorded: Recorded | None = None) -> str:
    """What the system disk is made from; the same file under another path counts as unchanged."""
    disk = machine.guest.os_disk
    wanted = disk.volume_id or disk.base or ""
    before = recorded.values.get(attributes.IMAGE) if recorded else None
    if not isinstance(before, str) or not (wanted.startswith("/") and before.startswith("/")):
        return wanted
    return before if os.path.realpath(before) == os.path.realpath(wanted) else wanted


def interfaces(machine: Machine) -> str:
    """A digest of the wanted interfaces."""
    found = [asdict(replace(nic, port=None)) for nic in machine.guest.nics]
    for one in found:
        del one["port"]  # only in clouds; left out, so that older records still match
    return software.plain_digest(json.dumps(found, sort_keys=True))
