"""remove_machine FATE MARK FOLDER ASIDE DATA...: delete a machine's folder on its host.

FATE says what happens to the DATA folders, and to their old copies, which have MARK in their names:
`keep` leaves them, `aside` moves them to ASIDE, and `delete` deletes them. Data is never moved away
and back, so after an interruption it is either where it was or in ASIDE. Data on a disk of its own
is put aside on that disk, and mount points stay.
"""

from __future__ import annotations

import errno
import glob
import os
import shutil
import sys

from pgstead.agent.common.mounts import is_below, mount_points
from pgstead.agent.files.paths import in_pinned_folder, pinned


def mounts_in(folder: str) -> list[str]:
    """Those in a folder, by their paths through it."""
    real = os.path.realpath(folder)
    return [folder + one[len(real) :] for one in mount_points() if is_below(one, real)]


def names_in(folder: str) -> list[str]:
    return [one for one in os.listdir(folder) if one != "lost+found"]


def put_aside(data: str, target: str, suffix: str, mounts: list[str]) -> str:
    """Move data to the target, or else to a name with the suffix on its disk; gives the place."""
    os.makedirs(os.path.dirname(target), exist_ok=True)
    with in_pinned_folder(data) as entry:
        try:
            os.rename(entry, target)
        except OSError as error:
            if error.errno not in (errno.EXDEV, errno.EBUSY):
                raise
        else:
            return target
        if data not in mounts:
            os.rename(entry, entry + suffix)
            return data + suffix
    with pinned(data) as disk:
        names = names_in(disk)
        os.mkdir(f"{disk}/data{suffix}", 0o700)
        with pinned(f"{data}/data{suffix}") as kept:
            for name in names:
                os.rename(f"{disk}/{name}", f"{kept}/{name}")
    return data


def clear(place: str, stay: list[str], mounts: list[str]) -> None:
    if place in stay:
        return
    if place in mounts or any(one.startswith(place + "/") for one in (*stay, *mounts)):
        for each in names_in(place):
            clear(os.path.join(place, each), stay, mounts)
    elif os.path.lexists(place):
        with in_pinned_folder(place) as entry:
            is_folder = os.path.isdir(entry) and not os.path.islink(entry)
            (shutil.rmtree if is_folder else os.unlink)(entry)


def main(fate: str, mark: str, folder: str, aside: str, *data: str) -> None:
    full = [
        one
        for path in data
        for one in (path, *glob.glob(glob.escape(path + mark) + "*"))
        if os.path.isdir(one) and names_in(one)
    ]
    mounts = mounts_in(folder)
    if fate == "aside":
        suffix = mark + aside.rpartition("-")[2]
        full = [put_aside(one, aside + one[len(folder) :], suffix, mounts) for one in full]
    clear(folder, [] if fate == "delete" else full, mounts)


if __name__ == "__main__":
    try:
        main(*sys.argv[1:])
    except OSError as error:
        sys.exit(f"{error.filename}: {error.strerror}")
