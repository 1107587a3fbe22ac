"""Positions in the WAL (LSNs) as numbers of bytes, and the names of WAL files."""

import re
from typing import NamedTuple

WAL_FILE_NAME = re.compile(r"[0-9A-F]{24}")
"""The name of a segment: its timeline, the upper half of its position, and its number in that."""


class WalEnd(NamedTuple):
    """Where a server's WAL ends: the timeline of its last record, and a position in bytes."""

    timeline: int
    position: int


def parse_lsn(text: str) -> int:
    """The position that PostgreSQL writes as `0/5000000`."""
    high, low = text.split("/")
    return (int(high, 16) << 32) + int(low, 16)


def format_lsn(position: int) -> str:
    return f"{position >> 32:X}/{position & 0xFFFFFFFF:X}"


def timeline_of(name: str) -> int:
    """The timeline of a segment or of a history file."""
    return int(name[:8], 16)


def segment_begin(name: str, size: int) -> int:
    """The position of the first byte in the segment of that name."""
    return (int(name[8:16], 16) << 32) + int(name[16:24], 16) * size


def segment_at(timeline: int, position: int, size: int) -> str:
    """The name of the segment that holds that position."""
    return f"{timeline:08X}{position >> 32:08X}{(position & 0xFFFFFFFF) // size:08X}"


def timeline_ends(history: str) -> dict[int, int]:
    """Where each earlier timeline ended, by the text of a history file."""
    lines = re.findall(r"^(\d+)\s+(\w+/\w+)", history, re.MULTILINE)
    return {int(timeline): parse_lsn(end) for timeline, end in lines}
