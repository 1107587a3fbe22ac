"""fill FILE: grow a file until its file system is full, for a drill."""

import os
import sys

BLOCK = 4096


def fill(path: str) -> None:
    with open(path, "wb") as file:
        size, step = 0, 2**30
        while step >= BLOCK:
            try:
                os.posix_fallocate(file.fileno(), size, step)
                size += step
            except OSError:
                step //= 2


if __name__ == "__main__":
    fill(sys.argv[1])
