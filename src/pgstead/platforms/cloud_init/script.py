"""The script that ends a machine's first boot: it sets up disk, folders and services, once.

It reports on the console, the only thing that can be seen of a machine whose network does not
work.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace

from pgstead import agent
from pgstead.machine import Directory, File, Machine
from pgstead.platforms import releases
from pgstead.platforms.cloud_init.places import POSTGRESQL, postgresql_folder
from pgstead.platforms.cloud_init.restarts import POLICY
from pgstead.platforms.cloud_init.units import unit_name
from pgstead.render import render

SCRIPT = "/usr/local/lib/pgstead/first-boot"
NO_AUTOSTART = POLICY
"""At first it keeps packages from starting any service; later see `restart_guards`."""

VOLATILE = "/etc/tmpfiles.d/00-pgstead.conf"
"""This file's name sorts first, so its lines override packages' own for the same folder."""

SAMPLE_BYTES = 1 << 20
SAMPLE_STARTS = tuple(group * (128 << 20) for group in (0, 1, 3, 9, 27, 81))
"""Where a disk is read before it is formatted, besides its end. These block groups of ext4 begin
with a copy of the superblock, which shows a file system whose beginning was destroyed."""

LABEL = "pgstead-data"
DONE = "pgstead: first boot is done"
FAILED = "pgstead: first boot failed"
"""The script's last line on the console."""


@dataclass(frozen=True, slots=True)
class SetupFiles:
    """Where the files that set a machine up are; by default on a guest, at its first boot.

    `done` exists once a machine is set up on a host that it shares with others; None on a guest.
    `wheels` is a folder with all Python packages, where nothing can be downloaded.
    """

    script: str = SCRIPT
    volatile: str = VOLATILE
    done: str | None = None
    wheels: str | None = None


ON_A_GUEST = SetupFiles()


def first_boot_script(
    machine: Machine, data_ids: Sequence[str], setup: SetupFiles = ON_A_GUEST
) -> str:
    """The script. The data disk is the first one with one of those names in /dev/disk/by-id."""
    software, disk = machine.software, machine.guest.data_disk
    return render(
        "pgstead.agent",
        "guests/first-boot.sh.j2",
        done=DONE,
        failed=FAILED if setup.done is None else f"pgstead: the setup of {machine.name} failed",
        label=LABEL,
        sample_bytes=SAMPLE_BYTES,
        sample_starts=SAMPLE_STARTS,
        disk_is_new=disk is not None and disk.volume_id is None,
        devices=[shlex.quote(f"/dev/disk/by-id/{one}") for one in data_ids] if disk else [],
        mount=shlex.quote(disk.mount) if disk and disk.mount else None,
        owner=shlex.quote(disk.owner) if disk else "root",
        mode=f"{disk.mode:04o}" if disk else "0755",
        users=[shlex.quote(one.name) for one in software.users],
        owners=[map(shlex.quote, words) for words in owners(software.directories, software.files)],
        owners_program=agent.source("files/owners.py").strip(),
        as_user=agent.source("guests/as-user.sh").strip(),
        data=[map(shlex.quote, (one.path, one.owner)) for one in software.directories if one.data],
        postgresql=POSTGRESQL
        if setup.done is None and postgresql_folder(machine) == POSTGRESQL
        else None,
        setup=[
            (
                shlex.quote(one.name),
                shlex.quote(one.creates),
                shlex.quote(one.user),
                shlex.join(one.argv),
            )
            for one in software.setup
        ],
        units=[shlex.quote(unit_name(one.name)) for one in software.services],
        patiently=agent.source("packages/patiently.sh").strip(),
        release=release_check(releases.oldest_for(machine))
        if setup.done is None and machine.guest.install
        else None,
        volatile=shlex.quote(setup.volatile),
        shared=None if setup.done is None else shlex.quote(setup.done),
        wheels=None if setup.wheels is None else shlex.quote(setup.wheels),
    )


def with_used_disk(machine: Machine, volume: str) -> Machine:
    """The machine, for a script that must not take its data volume for a new one."""
    disk = machine.guest.data_disk
    used = replace(disk, volume_id=volume) if disk else None
    return replace(machine, guest=replace(machine.guest, data_disk=used))


def release_check(oldest: Mapping[str, int] = releases.OLDEST) -> str:
    """Lines of a shell script that fail, and say why, on a system that cannot work."""
    old = "|".join(
        f"{system}-{number}"
        for system, first in oldest.items()
        for number in range(first - 4, first)
    )
    image = ("the image", "${PRETTY_NAME:-$ID}")
    lines = (
        f'(. /etc/os-release; refuse() {{ echo "{FAILED}: $1"; exit 1; }}',
        f"for one in $ID ${{ID_LIKE:-}}; do case $one in {'|'.join(releases.RED_HAT)})",
        f'    refuse "{releases.red_hat(*image)}"',
        "esac; done",
        f'command -v apt-get >/dev/null || refuse "{releases.without_apt(*image)}"',
        f'case "$ID-$(echo "${{VERSION_ID:-}}" | cut -d. -f1)" in {old})',
        f'    refuse "{releases.too_old(*image)}"',
        "esac)",
    )
    return "\n".join(lines)


def owners(folders: Iterable[Directory], files: Iterable[File] = ()) -> list[tuple[str, str, str]]:
    """The arguments of `agent/files/owners.py`, for files that root has written.

    A folder comes after what is in it: until then it is root's, and so are the operator's links.
    """
    inner_first = sorted(folders, key=lambda folder: folder.path, reverse=True)
    return [
        *((file.path, file.ownership, "-") for file in files if file.ownership != "root"),
        *((folder.path, folder.owner, f"{folder.mode:04o}") for folder in inner_first),
    ]
