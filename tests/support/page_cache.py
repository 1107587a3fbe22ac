"""Which blocks of a file the kernel has in its page cache."""

import ctypes
import mmap
import os
from pathlib import Path

BLOCK = 8192


def cached_blocks(path: Path) -> set[int]:
    """By mincore(2), which reads nothing."""
    with path.open("rb") as file, mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_COPY) as mapped:
        pages = ctypes.create_string_buffer(-(-len(mapped) // mmap.PAGESIZE))
        start = ctypes.c_void_p(ctypes.addressof(ctypes.c_char.from_buffer(mapped)))
        assert ctypes.CDLL(None).mincore(start, ctypes.c_size_t(len(mapped)), pages) == 0
    return {at * mmap.PAGESIZE // BLOCK for at, page in enumerate(pages.raw) if page & 1}


def evict(path: Path) -> None:
    """As after a reboot."""
    with path.open("rb") as file:
        os.fsync(file.fileno())
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
    assert not cached_blocks(path), f"the file system keeps {path} in memory"
