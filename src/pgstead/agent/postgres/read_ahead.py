"""Reads blocks of a data folder's files, so that the kernel has them in its page cache.

The arguments are the folder, the seconds that it may take, and the blocks as `pack_blocks` gives
them. It prints how many bytes it has read.
"""

from __future__ import annotations

import base64
import json
import os
import re
import sys
import time
import zlib
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import NamedTuple

READERS = 4


class BlockGroup(NamedTuple):
    """Blocks of a file below the data folder: bit N of `bitmap` stands for block `first` + N."""

    file: str
    first: int
    bitmap: int


def pack_blocks(block_size: int, groups: Sequence[BlockGroup]) -> str:
    """The program's last argument."""
    return base64.b64encode(zlib.compress(json.dumps([block_size, groups]).encode())).decode()


def _read_group(folder: str, block_size: int, group: BlockGroup) -> int:
    """A standby may lack the file, as of an unlogged table, or have a shorter one."""
    size = 0
    with suppress(OSError), open(f"{folder}/{group.file}", "rb", buffering=0) as file:
        if hasattr(os, "posix_fadvise"):  # the neighbours of a hot block are not wanted
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_RANDOM)
        for ones in re.finditer("1+", f"{group.bitmap:b}"[::-1]):
            file.seek((group.first + ones.start()) * block_size)
            size += len(file.read(len(ones[0]) * block_size))
    return size


def _read_ahead(folder: str, seconds: str, packed: str) -> None:
    ends_at = time.monotonic() + float(seconds)
    block_size, rows = json.loads(zlib.decompress(base64.b64decode(packed)))

    def read_in_time(group: BlockGroup) -> int:
        return _read_group(folder, block_size, group) if time.monotonic() < ends_at else 0

    with ThreadPoolExecutor(READERS) as pool:
        print(sum(pool.map(read_in_time, (BlockGroup(*row) for row in rows))))


if __name__ == "__main__":
    _read_ahead(*sys.argv[1:])
