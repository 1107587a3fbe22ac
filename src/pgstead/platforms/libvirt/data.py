"""Data volumes: which one a machine uses, which hold old data, and what removed machines left.

libvirt cannot rename volumes. Old data stays where it is, and a small volume beside it,
`<name>.aside`, marks it; the machine's next data volume gets the next name: `<name>.2`, ...
After the mark is deleted, the data is found again.

A new volume of an LVM pool shows what its space held before, so pgstead clears it. Until that is
done, `<name>.new` marks it, and no machine gets it.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from datetime import UTC, datetime
from functools import partial
from itertools import count
from typing import Any

from pgstead.platforms.cloud_init.script import SAMPLE_BYTES, SAMPLE_STARTS
from pgstead.platforms.libvirt import folders, volumes
from pgstead.platforms.libvirt.connection import Host, HostDown
from pgstead.platforms.libvirt.deployment import Deployment
from pgstead.platforms.libvirt.drivers import driver_of
from pgstead.platforms.libvirt.errors import explained

MARK = ".aside"
NEW = ".new"
DATA = "data"
WRITTEN = 1024 * 1024
"""Bytes: a volume that takes up less room holds no file system, which needs several times that."""

Place = tuple[str, str]
"""A volume: its pool and its name."""


def own(host: Host, place: Mapping[str, Any], use: str) -> Place | None:
    """The stack's own volume for that use of a machine, existing or not; None if it has none."""
    found = place["volumes"].get(use)
    if found is None:
        return None
    pool, name = found
    return (pool, _current(_names(host, pool), name)) if use == DATA else (pool, name)


def _names(host: Host, pool: str) -> set[str]:
    """The volumes of a pool; none if the pool does not exist yet."""
    with explained(f"storage pool {pool}", host.name):
        for each in host.connection.listAllStoragePools():
            if each.name() == pool:
                if not each.isActive():
                    each.create()
                return set(each.listVolumes())
    return set()


def _current(names: Collection[str], first: str) -> str:
    """The first of a machine's names that is not marked as old data."""
    each = (first if number == 1 else f"{first}.{number}" for number in count(1))
    return next(name for name in each if f"{name}{MARK}" not in names)


def find(host: Host, pool: str, name: str) -> volumes.Volume | None:
    """A data volume that a machine can use; None if it is missing, or `make` was interrupted."""
    volume = volumes.find(host, pool, name)
    return None if f"{name}{NEW}" in _names(host, pool) else volume


def make(host: Host, pool: str, name: str, size: int | None) -> volumes.Volume:
    """Create a data volume that a first boot sees as empty, where `find` gave none."""
    create = partial(driver_of(host).make, host, pool, name, size)
    if volumes.kind_of(volumes.pool(host, pool)) != "logical":
        return create()
    mark = f"{name}{NEW}"
    if mark not in _names(host, pool):
        volumes.upload(host, pool, mark, f"{name} is new, and not cleared yet.\n".encode())
    volume = volumes.find(host, pool, name) or create()
    last = volume.capacity - SAMPLE_BYTES
    for start in (*SAMPLE_STARTS, last):
        if start <= last:
            volumes.write(host, volume, start, bytes(SAMPLE_BYTES))
    volumes.remove(host, pool, mark)
    return volume


def put_aside(deployment: Deployment, place: Mapping[str, Any]) -> None:
    """Mark a machine's data volume as old data, if it exists: no later machine uses it."""
    host = deployment.host(place)
    where = own(host, place, DATA)
    if where is None or volumes.find(host, *where) is None:
        return
    pool, name = where
    words = (
        f"{name} holds the data of {place['machine']} of the stack {deployment.naming.stack}, put"
        f" aside at {datetime.now(UTC):%Y-%m-%d %H:%M:%S} UTC. No machine finds it while this"
        " volume is here.\n"
    )
    volumes.upload(host, pool, f"{name}{MARK}", words.encode())


def holds(deployment: Deployment, place: Mapping[str, Any]) -> bool:
    """Whether a machine's data volume exists and was written to; the machine may be gone."""
    host = deployment.host(place)
    where = own(host, place, DATA)
    found = find(host, *where) if where else None
    if found is None:
        return False
    if found.format == folders.FORMAT:
        return not folders.is_empty(found.path)
    with explained(f"volume {found.name}", host.name):
        return int(found.handle.info()[2]) >= WRITTEN


def left(deployment: Deployment) -> Iterator[str]:
    """Data volumes of the stack that belong to no recorded machine, as [HOST:]POOL/VOLUME.

    Hosts that are down are left out.
    """
    recorded = [one.place for one in deployment.recorded().values() if "host" in one.place]
    for host in deployment.hosts:
        prefix = f"{host.name}:" if len(deployment.hosts.names) > 1 else ""
        with suppress(HostDown):
            here = [place for place in recorded if place["host"] == host.name]
            used = {own(host, place, DATA) for place in here}
            for where in _of_stack(deployment, host):
                if where not in used and not where[1].endswith((MARK, NEW)):
                    yield prefix + "/".join(where)


def remove_all(deployment: Deployment, host: Host) -> None:
    """Delete every data volume of the stack on a host, and the marks of old data."""
    for where in _of_stack(deployment, host):
        volumes.remove(host, *where)


def _of_stack(deployment: Deployment, host: Host) -> list[Place]:
    """Volumes that hold the stack's data, according to their names, in any active pool."""
    marks = "|".join(map(re.escape, (MARK, NEW)))
    wanted = re.compile(rf".+{re.escape(deployment.naming.data_suffix)}(\.\d+)?({marks})?")
    return [(pool, name) for pool, name in volumes.listed(host) if wanted.fullmatch(name)]
