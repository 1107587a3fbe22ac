"""The attributes that all virtual machines have, wherever they run."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import asdict, replace
from typing import Any

from pgstead.engine.resource import Attribute, Recorded, Resource
from pgstead.machine import Disk, Machine, OnChange
from pgstead.platforms import software
from pgstead.platforms.base import Digest
from pgstead.platforms.cloud_init.restarts import NEEDRESTART, POLICY
from pgstead.platforms.cloud_init.units import unit
from pgstead.platforms.cloud_init.weights import DROP_IN

KIND = software.KIND
ON, OFF = "on", "off"
GIVEN_DATA = "given_data"
"""The key, in a resource's `place`, for the data volume that the stack file names."""

IMAGE, INTERFACES, ADMIN, POWER = "image", "interfaces", "admin", "power"
OS_DISK, DATA_DISK = "disk:os", "disk:data"
DISKS = {OS_DISK: "os", DATA_DISK: "data"}
"""The use of each disk's volume."""
SOFTWARE = "software"
"""Where pgstead has no access to the machine: a digest of all of its software, as installed."""

NOTED = (IMAGE, INTERFACES, ADMIN, SOFTWARE)
"""What a machine was made from, but its host or cloud does not show: it is kept in its metadata."""

_INSIDE = frozenset(("file", "mode", "directory", "service", "running", "package", "setup"))


def is_inside(key: str) -> bool:
    """Whether a key is about the machine's inside (`platforms.software`)."""
    kind, colon, _ = key.partition(":")
    return bool(colon) and kind in _INSIDE


def data_disk(machine: Machine, size: int | None) -> Disk | None:
    """The machine's data disk: the module's own, or one for the folder that holds data.

    `size`, in GiB, is for disks without a size of their own; None for no such disk.
    """
    disk = machine.guest.data_disk or _wish(machine)
    if disk is None:
        return None
    own = disk.size is not None or disk.volume_id is not None
    found = disk if own else replace(disk, size=size)
    return found if found.volume_id is not None or found.size else None


def _wish(machine: Machine) -> Disk | None:
    """A disk for the folder that holds the machine's data; None if there is no such folder."""
    data = [one for one in machine.software.directories if one.data]
    if not data:
        return None
    first = data[0]
    # PostgreSQL's tools create, move and remove their folder, so it must not be a mount point.
    parent, _, last = first.path.rpartition("/")
    mount = parent if last == "data" else first.path
    return Disk("data", mount=mount, owner=first.owner)


def machine_resource(
    machine: Machine, attributes: Mapping[str, Attribute], place: Mapping[str, Any]
) -> Resource:
    disk = machine.guest.data_disk
    given = {GIVEN_DATA: disk.volume_id} if disk and disk.volume_id is not None else {}
    resource = software.resource_of(machine, attributes, {**place, **given})
    return replace(resource, outlives=disk is not None)


def outside(
    machine: Machine,
    digest: Digest,
    recorded: Recorded | None,
    *,
    image: str,
    interfaces: str,
    own: Mapping[str, Attribute],
) -> dict[str, Attribute]:
    """What a host or a cloud knows of a complete machine; `own` is what only that platform has."""
    guest = machine.guest
    disks = {OS_DISK: guest.os_disk, DATA_DISK: guest.data_disk}
    return {
        IMAGE: Attribute(image, OnChange.REPLACE, "image"),
        INTERFACES: Attribute(interfaces, OnChange.REPLACE, "network interfaces", hidden=True),
        ADMIN: Attribute(admin(machine, digest), OnChange.REPLACE, "first user", hidden=True),
        **own,
        POWER: Attribute(ON if guest.running else OFF, OnChange.RESTART, "power"),
        **{
            key: _size(key, disk, recorded)
            for key, disk in disks.items()
            if disk is not None and disk.size is not None
        },
    }


def data_room(machine: Machine) -> int | None:
    """MiB of the disk with a complete machine's data; None for a volume that was given."""
    disk = machine.guest.data_disk or machine.guest.os_disk
    return disk.size << 10 if disk.size else None


def _size(key: str, disk: Disk, recorded: Recorded | None) -> Attribute:
    """A disk can grow while it is in use; it never shrinks."""
    before = recorded.values.get(key) if recorded else None
    shrinks = isinstance(before, int) and disk.size is not None and disk.size < before
    effect = OnChange.REFUSE if shrinks else OnChange.RELOAD
    return Attribute(disk.size, effect, f"size of the {disk.name} disk in GiB")


def inside(machine: Machine, digest: Digest, *, sees_inside: bool) -> dict[str, Attribute]:
    """Its software by key; one digest of all of it where pgstead has no access."""
    if not machine.guest.running:
        return {}
    found = {**software.attributes(machine, digest), **software.installed(machine)}
    for service in machine.software.services:
        text = unit_text(machine, service.name)
        key = f"service:{service.name}"
        found[key] = replace(found[key], value=software.plain_digest(text))
    if sees_inside:
        ahead = found.keys() & _ahead(machine)
        return found | {key: replace(found[key], ahead=True) for key in ahead}
    # A machine of an earlier release lacks these files, and is not replaced for that.
    compared = (key for key in sorted(found) if not key.endswith((POLICY, NEEDRESTART, DROP_IN)))
    text = json.dumps({key: found[key].value for key in compared})
    label = "software, which cannot be changed from outside"
    value = software.plain_digest(text)
    return {SOFTWARE: Attribute(value, OnChange.REPLACE, label, hidden=True)}


def outdated(machines: Iterable[Resource], recorded: Mapping[str, Recorded]) -> set[str]:
    """The names of unreachable machines that were created from other software or another image."""
    return {
        one.body.name
        for one in machines
        if SOFTWARE in one.attributes
        and (known := recorded.get(one.address))
        and any(known.values.get(key) != one.values.get(key) for key in (SOFTWARE, IMAGE))
    }


def _ahead(machine: Machine) -> Iterator[str]:
    """The keys of what can be installed while the servers run, and of the scripts that do it."""
    yield from (f"package:{one.name}" for one in machine.software.packages if not one.version)
    for command in machine.software.setup:
        if command.ahead:
            yield f"setup:{command.creates}"
            for path in (command.creates, *command.argv):
                yield from (f"file:{path}", f"directory:{path.rpartition('/')[0]}")


def unit_text(machine: Machine, service: str) -> str:
    """The systemd unit of one of the machine's services."""
    disk = machine.guest.data_disk
    services = {one.name: one for one in machine.software.services}
    return unit(services[service], machine.software.directories, disk.mount if disk else None)


def admin(machine: Machine, digest: Callable[[str], str]) -> str:
    """A digest of the first user; a keyed one if there is a password, which could be guessed.

    The key is lost with a state, while the digest stays with the machine.
    """
    given = machine.guest.admin
    made = software.plain_digest if given.password is None else digest
    return made(json.dumps(asdict(given), sort_keys=True))
