"""The volumes of machines: system and data disks that the stack created."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any

from openstack.exceptions import NotFoundException

from pgstead.errors import NotReady, PlatformError
from pgstead.platforms.openstack import deadlines
from pgstead.platforms.openstack.deadlines import AGAIN_ANEW, POLL, moment
from pgstead.platforms.openstack.deployment import Deployment
from pgstead.platforms.openstack.errors import explained, hint_for
from pgstead.platforms.openstack.names import KEY, MACHINE, STACK_ID, USE
from pgstead.waiting import wait

OS, DATA = "os", "data"
ASIDE, HOLDS = f"{KEY}aside", f"{KEY}holds_data"
"""Metadata: when it was marked as old data, and whether a machine was set up with it."""

MAKING = ("creating", "downloading")
"""The status of a volume that cannot be used yet."""

DELETING = "deleting"

RESERVED = "reserved"
"""An attachment that no host has connected yet."""


@dataclass(frozen=True, slots=True)
class Volume(deadlines.Begun):
    """A volume; `size` is in GiB, `servers` are the ids of those that it is attached to."""

    size: int
    machine: str
    use: str
    servers: tuple[str, ...]
    aside: bool
    holds_data: bool


def of_stack(deployment: Deployment) -> list[Volume]:
    """Every volume that the stack created, including old data."""
    with explained("list of volumes"):
        return _own(deployment)


def find(deployment: Deployment, machine: str, use: str) -> Volume | None:
    """A machine's volume for that use; old data volumes do not count."""
    return next(iter(of_machine(deployment, machine, use)), None)


def of_machine(deployment: Deployment, machine: str, use: str) -> list[Volume]:
    """All of a machine's volumes for that use, except for old data: one, or none."""
    name = deployment.naming.volume(machine, use)
    with explained(f"volume {name}"):
        found = _own(deployment, name=name)
    return [one for one in found if (one.machine, one.use) == (machine, use) and not one.aside]


def existing(deployment: Deployment, wanted: str) -> Volume:
    """Any volume, by id or name. Raises `PlatformError` if there is none."""
    with explained(f"volume {wanted}"):
        found = deployment.cloud.block_storage.find_volume(wanted, ignore_missing=True)
    if found is None:
        raise PlatformError(
            f"the cloud shows no volume {wanted!r}", hint="see `openstack volume list`"
        ).about(value=wanted)
    return _volume(found)


def of_any(deployment: Deployment) -> list[tuple[str, Volume]]:
    """Every volume that any stack created, with the stack's id."""
    with explained("list of volumes"):
        found = list(deployment.cloud.block_storage.volumes())
    ids = [str((one.metadata or {}).get(STACK_ID, "")) for one in found]
    return [(ident, _volume(one)) for ident, one in zip(ids, found, strict=True) if ident]


def _own(deployment: Deployment, **query: Any) -> list[Volume]:
    found, ours = deployment.cloud.block_storage.volumes(**query), deployment.naming.stack_id
    return [_volume(one) for one in found if (one.metadata or {}).get(STACK_ID) == ours]


def _volume(one: Any) -> Volume:
    about = one.metadata or {}
    return Volume(
        id=str(one.id),
        name=str(one.name or ""),
        status=str(one.status),
        size=int(one.size),
        machine=str(about.get(MACHINE, "")),
        use=str(about.get(USE, "")),
        servers=tuple(str(each["server_id"]) for each in one.attachments or ()),
        aside=ASIDE in about,
        holds_data=HOLDS in about,
        created=moment(one.created_at),
    )


def make(
    deployment: Deployment,
    machine: str,
    use: str,
    size: int,
    *,
    image: str | None = None,
    kind: str | None = None,
    zone: str | None = None,
) -> Volume:
    """Request a volume of `size` GiB, without waiting for it. `image` is what it is made from."""
    stack = deployment.naming.stack
    wanted: dict[str, Any] = {
        "name": deployment.naming.volume(machine, use),
        "size": size,
        "description": f"{use} of {machine}, made by pgstead for the stack {stack}",
        "metadata": deployment.naming.metadata(machine, use),
        "image_id": image,
        "volume_type": kind,
        "availability_zone": zone,
    }
    given = {key: value for key, value in wanted.items() if value is not None}
    with explained(f"volume {wanted['name']} of {size} GiB"):
        return _volume(deployment.cloud.block_storage.create_volume(**given))


def get(deployment: Deployment, volume: Volume) -> Volume | None:
    """Read a volume again from the cloud; None once it is gone."""
    with explained(f"volume {volume.name}"):
        try:
            return _volume(deployment.cloud.block_storage.get_volume(volume.id))
        except NotFoundException:
            return None


def settled(deployment: Deployment, volume: Volume) -> Volume | None:
    """The volume once the cloud has created it, or its time is up; None if it is gone."""
    return deadlines.settled(
        volume, lambda: get(deployment, volume), MAKING, deployment.settings.build_deadline
    )


def give_up(deployment: Deployment, volume: Volume) -> None:
    """Delete a volume that the cloud failed to create, or forgot, so that another can be made.

    Raises `PlatformError` if the cloud refuses: once one of cinder's hosts has begun, only an
    administrator can declare the volume failed.
    """
    try:
        delete(deployment, volume)
    except (NotReady, PlatformError) as error:
        raise PlatformError(
            f"the cloud never finished the volume {volume.name} (status {volume.status}"
            f" since {volume.created:%Y-%m-%d %H:%M:%S} UTC), and does not delete it"
            f" either: {error.message}",
            hint=f"`openstack volume delete --force {volume.id}`, as the cloud's operators may;"
            " the next run makes another",
        ) from None


def wait_usable(deployment: Deployment, volume: Volume, server: str | None = None) -> Volume:
    """Wait until it can be attached, or is attached to that server.

    Raises `PlatformError`, `NotReady`.
    """
    status = volume.status

    def usable() -> Volume | None:
        nonlocal status
        now = get(deployment, volume)
        if now is None:
            raise PlatformError(f"the volume {volume.name} is gone")
        if now.status.startswith("error"):
            raise PlatformError(
                f"the cloud could not make the volume {volume.name}: its status is {now.status}",
                hint="see `openstack volume message list`; the next run replaces one that never"
                " held data",
            )
        status = now.status
        mine = now.status == "in-use" and server is not None and server in now.servers
        return now if now.status == "available" or mine else None

    try:
        return wait(
            usable,
            deadline=deployment.settings.build_deadline,
            what=f"the volume {volume.name} to be available",
            error=lambda: f"its status is {status}",
            interval=POLL,
        )
    except NotReady as late:
        anew = bool(volume.use) and status in MAKING
        raise NotReady(late.message, hint=AGAIN_ANEW if anew else late.hint) from None


def extend(deployment: Deployment, volume: Volume, size: int) -> None:
    """Grow it to `size` GiB, in use or not."""
    with explained(f"growth of the volume {volume.name} to {size} GiB"):
        deployment.cloud.block_storage.extend_volume(volume.id, size)

    def grown() -> bool:
        now = get(deployment, volume)
        if now is not None and now.status.startswith("error"):
            raise PlatformError(
                f"the cloud could not grow the volume {volume.name}: its status is {now.status}",
                hint=hint_for(now.status) or "see `openstack volume message list`",
            )
        return now is not None and now.size >= size and now.status in ("available", "in-use")

    _wait(deployment, grown, f"the volume {volume.name} to have {size} GiB")


def note(deployment: Deployment, volume: Volume, key: str, value: str) -> None:
    """Write something into its metadata."""
    with explained(f"metadata of the volume {volume.name}"):
        deployment.cloud.block_storage.set_volume_metadata(volume.id, **{key: value})


def put_aside(deployment: Deployment, machine: str) -> None:
    """Mark a machine's data volume as old data, if it exists: no later machine uses it."""
    found = find(deployment, machine, DATA)
    if found is not None:
        note(deployment, found, ASIDE, f"{datetime.now(UTC):%Y-%m-%d %H:%M:%S} UTC")


def delete(deployment: Deployment, volume: Volume) -> None:
    """Delete a volume of the stack's own once it is free, and wait until it is gone."""

    def let_go() -> bool:
        now = get(deployment, volume)
        if now is None or now.status not in ("in-use", "detaching", "reserved", "attaching"):
            return True
        release_reservations(deployment, now)
        return False

    _wait(deployment, let_go, f"the volume {volume.name} to be detached")
    if volume.status != DELETING:
        with explained(f"volume {volume.name}"):
            deployment.cloud.block_storage.delete_volume(volume.id, ignore_missing=True)
    _wait(
        deployment, lambda: get(deployment, volume) is None, f"the volume {volume.name} to be gone"
    )


def _wait(deployment: Deployment, ready: Callable[[], bool], what: str) -> None:
    wait(ready, deadline=deployment.settings.build_deadline, what=what, interval=POLL)


def release_reservations(deployment: Deployment, volume: Volume) -> None:
    """Free a volume of the stack's own that is reserved for a server which nova does not know.

    Nova reserves volumes for a server before it creates it. If cinder dies before it answers,
    nova never learns what to take back, and the volume would stay reserved for ever. No host
    has connected it by then, so no server can be writing to it.
    """
    if volume.status != RESERVED:
        return
    with explained(f"reservations of the volume {volume.name}"):
        for one in list(deployment.cloud.block_storage.attachments(volume_id=volume.id)):
            if one.status == RESERVED and not _is_known(deployment, one.instance):
                deployment.cloud.block_storage.delete_attachment(one.id, ignore_missing=True)


def _is_known(deployment: Deployment, server: Any) -> bool:
    if not server:  # it is reserved for something else
        return True
    try:
        deployment.cloud.compute.get_server(server)
    except NotFoundException:
        return False
    return True
