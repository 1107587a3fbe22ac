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


def mounts_in(folder: str) -> list[str]:
    """Those in a folder, by their paths through it."""
    real = os.path.realpath(folder)
    return [folder + one[len(real) :] for one in mount_points() if is_below(one, real)]


def names_in(folder: str) -> list[str]:
    return [one for one in os.listdir(folder) if one != "lost+found"]


def put_aside(data: str, target: str, suffix: str, mounts: list[str]) -> str:
    """Move data to the target, or else to a name with the suffix on its disk; gives the place."""
    os.makedirs(os.path.dirname(target), exist_ok=True)
    try:
        os.rename(data, target)
    except OSError as error:
        if error.errno not in (errno.EXDEV, errno.EBUSY):
            raise
    else:
        return target
    if data not in mounts:
        os.rename(data, data + suffix)
        return data + suffix
    names = names_in(data)
    os.mkdir(f"{data}/data{suffix}", 0o700)
    for name in names:
        os.rename(f"{data}/{name}", f"{data}/data{suffix}/{name}")
    return data


def clear(place: str, stay: list[str], mounts: list[str]) -> None:
    if place in stay:
        return
    if place in mounts or any(one.startswith(place + "/") for one in (*stay, *mounts)):
        for each in names_in(place):
            clear(os.path.join(place, each), stay, mounts)
    elif os.path.isdir(place) and not os.path.islink(place):
        shutil.rmtree(place)
    elif os.path.lexists(place):
        os.unlink(place)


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
    main(*sys.argv[1:])
