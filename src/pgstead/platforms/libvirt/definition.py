"""The texts that a machine is created from on libvirt: its first boot, and its domain.

To show them, hosts are asked as little as possible: what only they know is described in words.
"""

from __future__ import annotations

import hashlib
import uuid
from collections.abc import Mapping, Sequence
from dataclasses import replace
from types import MappingProxyType

import yaml

from pgstead.engine.resource import Resource
from pgstead.errors import Unreachable
from pgstead.machine import Disk, Machine, Nic
from pgstead.platforms.cloud_init.first_boot import Access, FirstBoot, first_boot
from pgstead.platforms.guests.attributes import NOTED
from pgstead.platforms.guests.redaction import hidden
from pgstead.platforms.libvirt.connection import Host
from pgstead.platforms.libvirt.deployment import Deployment
from pgstead.platforms.libvirt.domain_xml import (
    DATA_DEVICE,
    OS_DEVICE,
    SEED_DEVICE,
    BackingImage,
    Domain,
    DomainDisk,
    Wire,
    wired,
)
from pgstead.platforms.libvirt.drivers import Driver, driver_of
from pgstead.platforms.libvirt.names import DATA_SERIAL, OS_SERIAL
from pgstead.platforms.libvirt.reach import way

AGENT = "qemu-guest-agent"


def first_boot_of(
    deployment: Deployment,
    host: Host,
    machine: Machine,
    nics: Sequence[Nic],
    *,
    bindings: Mapping[str, str] = MappingProxyType({}),
    unknown: str | None = None,
) -> FirstBoot:
    """A complete machine's first boot; `nics` are its interfaces with their networks' settings."""
    guest, driver = machine.guest, driver_of(host)
    serial = driver.data_serial if guest.data_disk is not None else None
    return first_boot(
        replace(machine, guest=replace(guest, nics=tuple(nics))),
        _access(deployment, host, machine),
        bindings=bindings,
        data_ids=() if serial is None else (f"virtio-{serial}",),
        unknown=unknown,
    )


def _access(deployment: Deployment, host: Host, machine: Machine) -> Access:
    host_key = deployment.keys.host(machine.name)
    shared = all(nic.macvtap for nic in machine.guest.nics)
    entered = way(deployment.settings, shared=shared, local=host.is_local)
    agent = (AGENT,) if entered == "guest_agent" else ()
    return Access(
        authorized_keys=(deployment.keys.admin().public,) if entered == "ssh" else (),
        host_key=(host_key.private, host_key.public),
        packages=agent,
        services=agent,  # by itself, it starts only at the next boot
    )


def mark(boot: FirstBoot) -> str:
    """A digest that tells one first boot from another.

    The text contains the host's private key, so the digest gives no chance to guess anything.
    """
    return hashlib.sha256("\0".join(boot.files.values()).encode()).hexdigest()


def seed_files(boot: FirstBoot) -> dict[str, str]:
    """The texts for a new domain, with an instance id that no earlier one had.

    The domain may get a system disk whose first boot has failed, and cloud-init repeats a failed
    module only for a new id.
    """
    meta_data = yaml.safe_load(boot.meta_data)
    meta_data["instance-id"] += f"-{uuid.uuid4().hex[:8]}"
    return {**boot.files, "meta-data": yaml.safe_dump(meta_data)}


def domain(
    deployment: Deployment,
    resource: Resource,
    *,
    disks: Sequence[DomainDisk],
    wires: Sequence[Wire],
    seed: DomainDisk,
    virt_type: str,
    mark: str,
) -> Domain:
    """The domain of a complete machine.

    The system's disk is the first one; `mark` is that of its first boot.
    """
    machine: Machine = resource.body
    guest, values = machine.guest, resource.values
    about = {
        "stack": deployment.naming.stack,
        "stack_id": deployment.naming.stack_id,
        "machine": machine.name,
        "addresses": [nic.address for nic in guest.nics],
        "user": guest.admin.user,
        "wired": wired(wires),
        "seed": mark,
        **{key: values[key] for key in NOTED if key in values},
    }
    return Domain(
        name=str(resource.place["domain"]),
        uuid=str(resource.place["uuid"]),
        title=f"{machine.name} of {deployment.naming.stack}, made by pgstead",
        memory=guest.size.memory,
        vcpus=guest.size.vcpus,
        virt_type=virt_type,
        disks=disks,
        wires=wires,
        seed=seed,
        cpu=deployment.cpu(virt_type),
        machine_type=deployment.settings.machine_type,
        watchdog=guest.watchdog if guest.watchdog != "softdog" else None,
        metadata=about,
    )


PREFIX_LENGTH = "(the prefix length of its network)"
GATEWAY = "(the gateway of its network, if that has one)"
DNS = "(the same, where the network answers questions for names)"

_VIRT_TYPE = 'type: kvm where the host offers it, else "qemu"'
_CPU = 'CPU: as here with KVM, else "maximum"'
_FORMAT = "disks: raw block devices where the pool on the host does not keep volumes as files"


def shown(deployment: Deployment, resource: Resource, *, secrets: bool) -> dict[str, str]:
    """The texts by file name: those of cloud-init, and the domain's XML."""
    machine: Machine = resource.body
    host = deployment.host(resource.place)
    nics = _networked(deployment, machine, host)
    whole = first_boot_of(deployment, host, machine, nics, unknown=PREFIX_LENGTH)
    files = dict(whole.files)
    if not secrets:
        bare = first_boot_of(deployment, host, hidden(machine), nics, unknown=PREFIX_LENGTH)
        files["user-data"] = bare.user_data
    found = {f"cloud-init/{name}": text for name, text in files.items()}
    return {**found, "domain.xml": _domain(deployment, host, resource, mark(whole))}


def _networked(deployment: Deployment, machine: Machine, host: Host) -> tuple[Nic, ...]:
    """The interfaces with their networks' settings; in words while the host is down."""
    try:
        return deployment.networked(machine, host)
    except Unreachable:
        nics = machine.guest.nics
        return tuple(_guessed(nic, first=number == 0) for number, nic in enumerate(nics))


def _guessed(nic: Nic, *, first: bool) -> Nic:
    if not first or nic.macvtap is not None:
        return nic
    return replace(nic, gateway=nic.gateway or GATEWAY, dns_servers=nic.dns_servers or (DNS,))


def _domain(deployment: Deployment, host: Host, resource: Resource, mark: str) -> str:
    machine: Machine = resource.body
    driver, place = driver_of(host), resource.place
    wanted = driver.virt_type or deployment.settings.virt_type
    pool, name = place["volumes"]["seed"]
    described = domain(
        deployment,
        resource,
        disks=_disks(machine, resource),
        wires=[_wire(nic, host) for nic in machine.guest.nics],
        seed=DomainDisk(pool, name, "raw", SEED_DEVICE, "", path=_path(pool, name)),
        virt_type="kvm" if wanted == "auto" else wanted,
        mark=mark,
    )
    return _comment(deployment, driver) + driver.xml(described)


def _comment(deployment: Deployment, driver: Driver) -> str:
    """What differs between hosts."""
    if driver.virt_type is not None:
        return ""
    open_type = deployment.settings.virt_type == "auto"
    words = [_VIRT_TYPE] if open_type else []
    words += [_CPU] if open_type and deployment.settings.cpu is None else []
    lines = "".join(f"  {line}\n" for line in (*words, _FORMAT))
    return f"<!-- What only the host knows:\n{lines}-->\n"


def _disks(machine: Machine, resource: Resource) -> list[DomainDisk]:
    guest, own = machine.guest, resource.place["volumes"]
    disks = [replace(_disk(guest.os_disk, own.get("os"), OS_DEVICE, OS_SERIAL), boot=True)]
    if guest.data_disk is not None:
        data = _disk(guest.data_disk, own.get("data"), DATA_DEVICE, DATA_SERIAL)
        disks.append(replace(data, mount=guest.data_disk.mount))
    return disks


def _disk(disk: Disk, own: list[str] | None, device: str, serial: str) -> DomainDisk:
    """A volume of the stack's own, by pool and name, or an existing one."""
    if own is not None:
        pool, volume = own
        bases = [BackingImage(f"(the path of {disk.base})", "qcow2")] if disk.base else []
        return DomainDisk(
            pool, volume, "qcow2", device, serial, path=_path(pool, volume), backing=bases
        )
    given = disk.volume_id or ""
    where, name = f"(the pool of {given})", f"(the name of {given})"
    return DomainDisk(where, name, "(its format)", device, serial, path=f"(the path of {given})")


def _path(pool: str, name: str) -> str:
    return f"(the folder of the pool {pool})/{name}"


def _wire(nic: Nic, host: Host) -> Wire:
    mac = nic.mac or ""
    if nic.macvtap is not None:
        return Wire(mac, macvtap=nic.macvtap)
    if nic.network_id is not None:
        return Wire(mac, network=f"(the name of the network {nic.network_id})")
    return Wire(mac, network=nic.network_name or host.network or "default")
