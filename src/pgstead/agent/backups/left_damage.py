"""The task `damaged-pages`: follows the pages that a backup found damaged on this member.

Backups read only the leader, so they no longer see these pages after a switchover. pgBackRest's
log, here in the folder `logs`, names them. Each is verified until it is sound or gone.
"""

from __future__ import annotations

import json
import os
import re
import struct
from collections.abc import Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from pgstead.agent.common.files import write_durably
from pgstead.agent.daemon.tasks import Agent, task
from pgstead.agent.health.queries import DAMAGE_FILE

_PAUSE, _NOTE, _MOST_PAGES = 30.0, "damaged-pages", 200

_PAGE_BYTES, _PAGES_OF_A_FILE = 8192, 131072

_WARNING = re.compile(
    r"invalid page checksums? found in file \S*?/((?:global|base|pg_tblspc)/[\w/.]+)"
    r" at pages? ([-\d, ]+)"
)

# The constants of PostgreSQL's page checksum (storage/checksum_impl.h).
_FNV_PRIME = 16777619
_OFFSETS = struct.unpack(
    ">32I",
    bytes.fromhex(
        "5B1F36E9 B8525960 02AB50AA 1DE66D2A 79FF467A 9BB9F8A3 217E7CD2 83E13D2C"
        "F8D4474F E39EB970 42C6AE16 993216FA 7B093B5D 98DAFF3C F718902A 0B1C9CDB"
        "E58F764B 187636BC 5D7B3BB1 E73DE7DE 92BEC979 CCA6C0B2 304A0979 85AA43D4"
        "783125BB 6CA8EAA2 E407EAC6 4B5CFC3E 9FBF8C76 15CA20BE F2CA9FD3 959BD756"
    ),
)


@task("damaged-pages")
def run_damaged_pages(agent: Agent, settings: Mapping[str, Any]) -> None:
    member = agent.member
    damage = LeftDamage(member.data, member.sockets, settings["logs"], agent.note(_NOTE) or {})
    while True:
        agent.pause(_PAUSE)
        with suppress(OSError):  # a full or missing disk is reported elsewhere
            damage.update()
            if damage.note != (agent.note(_NOTE) or {}):
                agent.keep(_NOTE, damage.note or None)


class LeftDamage:
    """The `note` has each damaged page, as `FILE NUMBER`, and whether a standby has had it.

    Only then is it published. Before that, the backups report it.
    """

    def __init__(self, data: str, sockets: str, logs: str, note: dict[str, bool]) -> None:
        self._data, self._file, self._logs = data, f"{sockets}/{DAMAGE_FILE}", Path(logs)
        self._sizes: dict[Path, int] = {}
        self.note = note

    def update(self) -> None:
        if not os.path.exists(f"{self._data}/postmaster.pid"):  # its disk may be away
            return
        is_standby = os.path.exists(f"{self._data}/standby.signal")
        suspects = {**self.note, **dict.fromkeys(set(self._logged()) - set(self.note), False)}
        self.note = {
            page: suspects[page] or is_standby
            for page in list(suspects)[:_MOST_PAGES]
            if _is_damaged(self._data, page)
        }
        files = sorted({page.split()[0] for page, is_left in self.note.items() if is_left})
        if files or os.path.exists(self._file):
            write_durably(self._file, json.dumps(files), only_writer=True, sync=False)

    def _logged(self) -> Iterator[str]:
        """The pages that were logged since the last call; of a range only its ends."""
        for log in self._logs.rglob("*-backup.log"):
            with log.open("rb") as file:
                read = self._sizes.get(log, 0)
                file.seek(read if read <= log.stat().st_size else 0)
                text = file.read().decode(errors="replace")
                self._sizes[log] = file.tell()
            for name, pages in _WARNING.findall(text):
                yield from (f"{name} {number}" for number in re.findall(r"\d+", pages))


def _is_damaged(data: str, page: str) -> bool:
    """Pages are numbered across a table's files. One that is being written differs in two reads."""
    name, number = page.split()
    with suppress(FileNotFoundError), open(f"{data}/{name}", "rb") as file:
        offset = int(number) % _PAGES_OF_A_FILE * _PAGE_BYTES
        reads = (os.pread(file.fileno(), _PAGE_BYTES, offset) for _ in range(2))
        return not any(_is_sound(content, int(number)) for content in reads)
    return False


def _is_sound(content: bytes, number: int) -> bool:
    """So is a page that was cut off, or was never used."""
    if len(content) < _PAGE_BYTES or not any(content):
        return True
    lanes = list(_OFFSETS)
    # The checksum itself counts as 0, and two rows of zeros follow the page.
    for row in struct.iter_unpack("32I", content[:8] + bytes(2) + content[10:] + bytes(256)):
        mixed = (lane ^ word for lane, word in zip(lanes, row))
        lanes = [(value * _FNV_PRIME ^ value >> 17) & 0xFFFFFFFF for value in mixed]
    folded = number
    for lane in lanes:
        folded ^= lane
    return (folded % 65535 + 1,) == struct.unpack_from("H", content, 8)
