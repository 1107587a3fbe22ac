"""remove_machine FATE MARK FOLDER ASIDE DATA...: delete a machine's folder on its host.

FATE says what happens to the DATA folders, and to their old copies, which have MARK in their names:
`keep` leaves them, `aside` moves them to ASIDE, and `delete` deletes them. Data is never moved away
and back, so after an interruption it is either where it was or in ASIDE.
"""

from __future__ import annotations

import glob
import os
import shutil
import sys


def clear(place: str, stay: list[str]) -> None:
    if place in stay:
        return
    if any(one.startswith(place + "/") for one in stay):
        for each in os.listdir(place):
            clear(os.path.join(place, each), stay)
    elif os.path.isdir(place) and not os.path.islink(place):
        shutil.rmtree(place)
    elif os.path.lexists(place):
        os.unlink(place)


def main(fate: str, mark: str, folder: str, aside: str, *data: str) -> None:
    full = [
        one
        for path in data
        for one in (path, *glob.glob(glob.escape(path + mark) + "*"))
        if os.path.isdir(one) and os.listdir(one)
    ]
    if fate == "aside":
        for one in full:
            target = aside + one[len(folder) :]
            os.makedirs(os.path.dirname(target), exist_ok=True)
            os.rename(one, target)
    clear(folder, full if fate == "keep" else [])


if __name__ == "__main__":
    main(*sys.argv[1:])
