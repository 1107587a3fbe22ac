"""Machines in a cloud: completed with the platform's settings, and as resources."""

from __future__ import annotations

import json
from dataclasses import asdict, replace
from typing import Any

from pgstead.engine.resource import Attribute, Recorded, Resource
from pgstead.errors import PlatformError
from pgstead.machine import Capacity, Cloud, Disk, Machine, Nic, OnChange
from pgstead.platforms import releases
from pgstead.platforms.base import Digest
from pgstead.platforms.cloud_init.places import conventional
from pgstead.platforms.guests import attributes
from pgstead.platforms.openstack import addresses, groups
from pgstead.platforms.openstack.deployment import Deployment, given_port
from pgstead.platforms.software import plain_digest
from pgstead.spec.openstack import OpenStackPlatform

FLAVOR, ZONE, KEY_PAIR, ACCESS = "flavor", "zone", "key_pair", "access"


def complete(machine: Machine, settings: OpenStackPlatform) -> Machine:
    """The machine with real paths, and with the platform's settings where it has none."""
    real = conventional(machine)
    guest = real.guest
    cloud = _cloud(guest.cloud, settings)
    whole = replace(
        guest,
        os_disk=_os_disk(guest.os_disk, settings, cloud),
        data_disk=attributes.data_disk(real, settings.data_size),
        nics=guest.nics or (Nic(machine.address),),
        cloud=cloud,
        admin=replace(
            guest.admin,
            user=guest.admin.user or settings.admin.user,
            public_key=guest.admin.public_key or settings.admin.public_key,
        ),
    )
    return replace(real, guest=whole)


def _cloud(given: Cloud, settings: OpenStackPlatform) -> Cloud:
    on_volume = given.boot_from_volume
    return replace(
        given,
        flavor=given.flavor or settings.flavor,
        key_pair=given.key_pair or settings.key_pair,
        boot_from_volume=settings.boot_from_volume if on_volume is None else on_volume,
        volume_type=given.volume_type or settings.volume_type,
    )


def _os_disk(disk: Disk, settings: OpenStackPlatform, cloud: Cloud) -> Disk:
    if disk.volume_id is not None or not cloud.boot_from_volume:
        return replace(disk, base=disk.base or settings.image, size=None)
    return replace(disk, base=disk.base or settings.image, size=disk.size or settings.os_size)


def check(machine: Machine, deployment: Deployment, recorded: Recorded | None) -> None:
    """Raise `PlatformError` if the cloud lacks something that a complete machine names.

    What an existing machine was created from may be gone: it is not needed any more.
    """
    guest, catalog = machine.guest, deployment.catalog
    made = recorded.values if recorded is not None and recorded.status == "ready" else {}
    flavor = _required(machine, guest.cloud.flavor, "flavor")
    if made.get(FLAVOR) != flavor:
        catalog.flavor(flavor)
    if guest.os_disk.volume_id is None:
        base = _required(machine, guest.os_disk.base, "image")
        if made.get(attributes.IMAGE) != image(machine):
            release = catalog.image(base).release
            oldest = releases.oldest_for(machine)
            words = releases.System(release, release).refusal(f"the image {base}", oldest)
            if guest.install and words:
                raise PlatformError(words).about("platform.image")
    if guest.cloud.key_pair is not None and made.get(KEY_PAIR) != guest.cloud.key_pair:
        catalog.key_pair(guest.cloud.key_pair)
    if guest.cloud.server_group is not None and not made:
        catalog.server_group(guest.cloud.server_group)
    for nic in guest.nics:
        _check_nic(machine, nic, deployment)


def _check_nic(machine: Machine, nic: Nic, deployment: Deployment) -> None:
    if (given := given_port(nic)) is not None:
        deployment.catalog.port(given)
        return
    addresses.check(deployment.subnet_of(nic), nic.address, machine.name)
    for group in deployment.given_groups(nic) or ():
        deployment.catalog.security_group(group)


def _required(machine: Machine, value: str | None, what: str) -> str:
    if value is None:
        raise PlatformError(
            f"{machine.name} has no {what}",
            hint=f"name one, by id or name, in platform.{what} or with the module; see"
            f" `openstack {what} list`",
        ).about(f"platform.{what}")
    return value


def resource(
    machine: Machine,
    deployment: Deployment,
    digest: Digest,
    zone: str | None,
    made: Recorded | None,
) -> Resource:
    """The resource of a complete machine; `zone` is the one chosen for it, if it names none."""
    cloud = machine.guest.cloud
    own = {FLAVOR: Attribute(_flavor(machine, deployment, made), OnChange.RESTART, "flavor")}
    if cloud.key_pair is not None:
        own[KEY_PAIR] = Attribute(cloud.key_pair, OnChange.REPLACE, "key pair")
    if cloud.availability_zone is not None:
        own[ZONE] = Attribute(cloud.availability_zone, OnChange.REPLACE, "availability zone")
    if (access := groups.desired(deployment, machine)) is not None:
        own[ACCESS] = Attribute(access, OnChange.RELOAD, "security groups", hidden=True)
    found = attributes.outside(
        machine, digest, made, image=image(machine), interfaces=interfaces(machine), own=own
    )
    found |= attributes.inside(machine, digest, sees_inside=deployment.reach_of is not None)
    place = _place(machine, deployment, cloud.availability_zone or zone)
    return attributes.machine_resource(machine, found, place)


def _place(machine: Machine, deployment: Deployment, zone: str | None) -> dict[str, Any]:
    """Where to find it, and how to log in."""
    return {
        "machine": machine.name,
        "server": deployment.naming.server(machine.name),
        "address": machine.address,
        "user": machine.guest.admin.user,
        **({"zone": zone} if zone else {}),
    }


def capacity(machine: Machine, deployment: Deployment, recorded: Recorded | None) -> Capacity:
    """Of a complete machine: the lower of the flavor that it has and the one that it will get."""
    guest, catalog = machine.guest, deployment.catalog
    wanted = has = catalog.flavor(_required(machine, guest.cloud.flavor, "flavor"))
    if recorded is not None and (before := recorded.values.get(FLAVOR)):
        has = catalog.flavor(str(before))
    on_volume = guest.data_disk or guest.os_disk.volume_id or guest.cloud.boot_from_volume
    disk = attributes.data_room(machine) if on_volume else min(has.disk, wanted.disk) << 10
    return Capacity(min(has.memory, wanted.memory), min(has.cores, wanted.cores), disk or None)


def _flavor(machine: Machine, deployment: Deployment, recorded: Recorded | None) -> str:
    """The flavor's name, as servers show it."""
    wanted = machine.guest.cloud.flavor or ""
    if recorded is not None and recorded.values.get(FLAVOR) == wanted:
        return wanted
    return deployment.catalog.flavor(wanted).name


def image(machine: Machine) -> str:
    """What the system is created from, in the stack file's own words.

    A new image of the same name changes nothing for existing machines.
    """
    disk = machine.guest.os_disk
    if disk.volume_id is not None:
        return f"volume {disk.volume_id}"
    return f"{disk.base} on a volume" if machine.guest.cloud.boot_from_volume else str(disk.base)


def interfaces(machine: Machine) -> str:
    """A digest of the wanted interfaces, without their security groups, which can change."""
    found = [
        asdict(replace(nic, port=replace(nic.port, security_groups=None) if nic.port else None))
        for nic in machine.guest.nics
    ]
    return plain_digest(json.dumps(found, sort_keys=True))
