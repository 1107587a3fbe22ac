"""The WAL records of CREATE TABLESPACE, which name a folder outside the data.

Replay of one changes that folder and links it, and every later record for the tablespace is then
written there, even if a running server uses it. So a copy gets each as a no-op, and is given a link
of its own. The formats are those of PostgreSQL's xlog_internal.h, xlogrecord.h and tablespace.h.
"""

from __future__ import annotations

import os
import struct
from collections.abc import Iterator
from dataclasses import dataclass

_CREATE_TABLESPACE = b"\x00\x05\x00\x00"
"""Bytes 16 to 19 of a record: XLOG_TBLSPC_CREATE, RM_TBLSPC_ID, padding. Its CRC follows."""

_TO_NO_OP = b"\x20\x05\x00\x00"
"""Turns those into XLOG_NOOP of RM_XLOG_ID, by exclusive or."""

_HEADER_BYTES = 24
_HAS_REST, _HAS_LONG_HEADER = 0x0001, 0x0002
_ORIGIN_ID, _SHORT_DATA_ID = 253, 255


@dataclass(frozen=True)
class TablespaceRecord:
    """One record, as far as a segment has it.

    `offset` is where its type and CRC are; None if they are in another segment. `oid` is None if
    the record ends in the next segment.
    """

    offset: int | None
    oid: int | None
    location: str


def flipped(word: bytes) -> bytes:
    """A record's type and CRC as those of a no-op, or the reverse.

    These 8 bytes are aligned, so no page boundary divides them. The type is the last input of the
    CRC-32C, which is linear: it changes by the same bits in every record.
    """
    change = int.from_bytes(_TO_NO_OP, "little")
    for _ in range(32):
        change = change >> 1 ^ (0x82F63B78 if change & 1 else 0)
    return bytes(one ^ word[at] for at, one in enumerate(_TO_NO_OP + struct.pack("=I", change)))


def wal_page_size(segment: bytes) -> int:
    """The size of its pages, as its first header says; the usual one if that is damaged."""
    size: int = struct.unpack_from("=I", segment, 36)[0]
    return size if size in {1024 << shift for shift in range(7)} else 8192


def tablespace_records(segment: bytes, page_before: bytes = b"") -> list[TablespaceRecord]:
    """All that begin or end in a segment. `page_before` is the last page of the one before it.

    The bytes that mark a record may also be part of a row, so they only tell which pages to read.
    """
    size = wal_page_size(segment)
    pages = {-1}
    types = segment[1::8]
    at = types.find(_CREATE_TABLESPACE[1])
    while at >= 0:
        if segment[at * 8 : at * 8 + 4] == _CREATE_TABLESPACE:
            pages |= {at * 8 // size - 1, at * 8 // size}
            at = (at * 8 // size + 1) * size // 8 - 1
        at = types.find(_CREATE_TABLESPACE[1], at + 1)
    found: list[TablespaceRecord] = []
    for number in sorted(pages):
        start = number * size
        if page := (page_before if number < 0 else segment[start : start + size]):
            found += _records_of_page(page, segment[start + size : start + 2 * size], start)
    return found


def _records_of_page(page: bytes, following: bytes, start: int) -> Iterator[TablespaceRecord]:
    """Those that begin in a page. They are so short that they end in the following one."""
    head, rest = _page_header(page)
    next_head, goes_on = _page_header(following) if following else (0, 0)
    body = page[head:] + (following[next_head:] if goes_on else b"")
    at = _aligned(rest)
    while at < len(page) - head:
        (length,) = struct.unpack_from("=I", body, at)
        if length < _HEADER_BYTES:
            return
        if body[at + 16 : at + 20] == _CREATE_TABLESPACE:
            offset = head + at + 16
            offset += start + (next_head if offset >= len(page) else 0)
            whole = at + length <= len(body)
            oid, location = _tablespace_in(body[at : at + length]) if whole else (None, "")
            yield TablespaceRecord(offset if offset >= 0 else None, oid, location)
        at += _aligned(length)


def _page_header(page: bytes) -> tuple[int, int]:
    """Its length, and how many bytes of an earlier record follow it."""
    flags, rest = struct.unpack_from("=2xH12xI", page)
    return 40 if flags & _HAS_LONG_HEADER else 24, rest if flags & _HAS_REST else 0


def _aligned(length: int) -> int:
    return (length + 7) // 8 * 8


def _tablespace_in(record: bytes) -> tuple[int | None, str]:
    data = record[_HEADER_BYTES:]
    if data[:1] == bytes([_ORIGIN_ID]):
        data = data[3:]
    data = data[2:] if data[:1] == bytes([_SHORT_DATA_ID]) else data[5:]
    if len(data) <= struct.calcsize("=I"):
        return None, ""
    return struct.unpack_from("=I", data)[0], os.fsdecode(data[4:].partition(b"\0")[0])
