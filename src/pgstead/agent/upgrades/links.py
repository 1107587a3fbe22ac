"""How a standby gets the leader's upgraded data without a copy: it links its own files.

The leader packs the files that pg_upgrade wrote, and tells which old files make up the rest.

A table's files need not be as long on a standby as on the leader. Extending a table is not logged,
and COPY does it by many pages at once (`RelationAddBlocks` in PostgreSQL's hio.c). So either of
them may have unused pages at the end, also in a segment file that the other lacks.
"""

from __future__ import annotations

import base64
import io
import itertools
import json
import os
import stat
import sys
import zlib
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

from pgstead.agent.upgrades.folders import Failed, contents, share_wal_disk, tablespaces, walk

PAGE = 8192
_PAGE_HEADER = 24


def segments(fork: Path) -> dict[str, int]:
    """The sizes of the files of a table or an index, by the ending of their names."""
    found: dict[str, int] = {}
    for number in itertools.count():
        ending = f".{number}" if number else ""
        try:
            size = Path(f"{fork}{ending}").stat().st_size
        except FileNotFoundError:
            break
        if number and not size:  # left by a truncation
            break
        found[ending] = size
    return found


def extent(fork: Path) -> tuple[int, int]:
    """The bytes of a table or an index, and where its last page in use ends."""
    files = segments(fork)
    length = used = sum(files.values())
    for ending, size in reversed(files.items()):
        with Path(f"{fork}{ending}").open("rb", buffering=0) as file:
            for offset in range(size - PAGE, -1, -PAGE):
                header = os.pread(file.fileno(), _PAGE_HEADER, offset)
                # pd_lsn and pd_lower: the page was logged, or it has items.
                if any(header[:8]) or int.from_bytes(header[12:14], sys.byteorder) > _PAGE_HEADER:
                    return length, used
                used -= PAGE
    return length, used


def lack(fork: Path, used: int) -> str:
    """What a standby's table lacks of the bytes that the leader uses; empty if nothing."""
    files = segments(fork)
    if not files:
        return f"{fork} is missing"
    own = sum(files.values())
    return f"{fork} has {own} bytes, but the leader uses {used}" if own < used else ""


def encode(head: object, *pages: bytes) -> str:
    """A line of JSON and then the pages, as a short text."""
    whole = b"".join((json.dumps(head).encode(), b"\n", *pages))
    return base64.b64encode(zlib.compress(whole, 1)).decode()


def decode(text: str) -> tuple[Any, io.BytesIO]:
    """What `encode` was given."""
    whole = io.BytesIO(zlib.decompress(base64.b64decode(text)))
    return json.loads(whole.readline()), whole


def pack(old: Path, new: Path, wanted: Callable[[str], bool]) -> str:
    """What a standby needs of the new data, as far as a path in it is `wanted`.

    Each different page is packed once: most are the same in all databases, or empty.
    """
    linked = {(one.st_dev, one.st_ino): name for name, one in contents(old) if one.st_nlink > 1}
    ids = {place: name for name, place in tablespaces(old).items()}
    spaces = {name: ids[place] for name, place in tablespaces(new).items()}
    folders, links, files = ["pg_wal"], [], {}
    pages: dict[bytes, int] = {}
    for name, status in (*contents(new), *walk(new / "pg_wal", "pg_wal/")):
        if not wanted(name):
            continue
        if stat.S_ISDIR(status.st_mode):
            folders.append(name)
        elif (origin := linked.get((status.st_dev, status.st_ino))) is None:
            with (new / name).open("rb") as file:
                read = iter(partial(file.read, PAGE), b"")
                files[name] = [pages.setdefault(page, len(pages)) for page in read]
        elif not Path(name).suffix:  # it stands for all segments
            # A standby keeps its own maps of free space and visibility, of any size.
            is_map = name.endswith(("_fsm", "_vm"))
            links.append((name, origin, None if is_map else extent(new / name)))
    return encode([spaces, folders, links, files, list(map(len, pages))], *pages)


def unpack(text: str, old: Path, new: Path, version: int) -> None:
    """Make a standby's new data. The old data is only read. Raises `Failed` if it differs."""
    (spaces, folders, links, files, sizes), rest = decode(text)
    pages = [rest.read(size) for size in sizes]
    (new / "pg_tblspc").mkdir(mode=0o700, parents=True)
    new.chmod(0o700)
    (new / "PG_VERSION").write_text(f"{version}\n", "utf-8")  # `discard` finds its parts by this
    for name, origin in spaces.items():
        (new / "pg_tblspc" / name).symlink_to((old / "pg_tblspc" / origin).readlink())
    for name in folders:
        (new / name).mkdir(mode=0o700, exist_ok=name == "pg_tblspc")
    share_wal_disk(new, old)
    for name, numbers in files.items():
        (new / name).write_bytes(b"".join(pages[number] for number in numbers))
    for name, origin, leaders in links:
        if (old / f"{origin.removesuffix('_fsm').removesuffix('_vm')}_init").exists():
            continue  # a standby has nothing of an unlogged table
        if leaders and (why := _difference(old / origin, *leaders)):
            raise Failed(why)
        for ending in segments(old / origin):
            os.link(f"{old / origin}{ending}", f"{new / name}{ending}")


def _difference(fork: Path, length: int, used: int) -> str:
    if sum(segments(fork).values()) > length and (own := extent(fork)[1]) > length:
        return f"{fork} uses {own} bytes, but the leader has only {length}"
    return lack(fork, used)
