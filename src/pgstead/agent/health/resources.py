"""Reads the disks and the memory of the machine on which it runs."""

from __future__ import annotations

import os
from contextlib import suppress
from glob import escape, glob

from pgstead.agent.common.mounts import mount_of
from pgstead.agent.health.facts import Fact, Unknown
from pgstead.agent.health.problems import Disk, Memory, disk_of


def disks_of(data: str) -> tuple[Disk, ...]:
    """The file systems of the data, the WAL and the tablespaces."""
    disks = {}
    for folder in (data, f"{data}/pg_wal", *glob(f"{escape(data)}/pg_tblspc/*")):
        mount = mount_of(folder)
        with suppress(OSError):
            disks[mount] = disk_of(mount, os.statvfs(folder if os.path.exists(folder) else mount))
    return tuple(disks.values())


def free_memory() -> Fact[Memory]:
    try:
        with open("/proc/meminfo", encoding="ascii") as file:
            sizes = {name: int(size) * 1024 for name, size, *_ in map(str.split, file)}
        return Memory(sizes["MemTotal:"], sizes["MemAvailable:"])
    except (OSError, KeyError) as error:
        return Unknown(str(error))
