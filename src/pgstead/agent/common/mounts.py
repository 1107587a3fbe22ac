"""Which file systems are mounted, and which are meant to be."""

from __future__ import annotations

import os
import re

from pgstead.agent.common.files import read_text


def mount_points(*, automounts: bool = True) -> set[str]:
    """Unlike `os.path.ismount`, this knows bind mounts. An automount may lack its disk."""
    with open("/proc/self/mountinfo", encoding="utf-8", errors="replace") as file:
        lines = [line for line in file if automounts or " - autofs " not in line]
    return {_unescaped(line.split()[4]) for line in lines}


def fstab_mounts() -> list[str]:
    """The mount points of fstab(5) that are meant to be there after each boot."""
    lines = (read_text("/etc/fstab") or "").splitlines()
    entries = ([*line.split(), "", "", "", ""] for line in lines if line.lstrip()[:1] != "#")
    return [
        _unescaped(point)
        for _, point, _, options, *_ in entries
        if point.startswith("/") and "noauto" not in options.split(",")
    ]


def _unescaped(field: str) -> str:
    return re.sub(r"\\([0-7]{3})", lambda octal: chr(int(octal[1], 8)), field)


def mount_of(path: str) -> str:
    """The mount point of the file system that holds a path, or would hold it."""
    mount = os.path.realpath(path)
    while not os.path.ismount(mount):
        mount = os.path.dirname(mount)
    return mount


def is_below(path: str, folder: str) -> bool:
    """Whether a path is that folder or in it, by their texts."""
    return f"{path}/".startswith(f"{folder.rstrip('/')}/")


def nearest_existing(path: str) -> str:
    """The path, or else the last folder above it that exists."""
    while not os.path.exists(path):
        path = os.path.dirname(path)
    return path
