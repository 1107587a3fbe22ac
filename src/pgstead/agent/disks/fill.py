"""fill FILE: grow a file until its file system is full, for a drill."""

import os
import sys

from pgstead.agent.common.files import remove_file
from pgstead.agent.files.paths import in_pinned_folder

BLOCK = 4096


def fill(path: str) -> None:
    remove_file(path)
    with open(path, "xb") as file:
        size, step = 0, 2**30
        while step >= BLOCK:
            try:
                os.posix_fallocate(file.fileno(), size, step)
                size += step
            except OSError:
                step //= 2


if __name__ == "__main__":
    with in_pinned_folder(sys.argv[1]) as place:
        fill(place)
