"""raft_log.py DATA: prints the index of the last entry that an etcd member knows to be committed.

That is what `force-new-cluster` keeps. A member that has started without a quorum answers no
client, so this reads its files. The format is in etcd's wal/encoder.go, record.proto and
raft.proto.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

_HARD_STATE = b"\x08\x03"
"""How a record of that type begins. Each file has one near its start."""

_DATA = _COMMIT = 3


def committed_index(data: str) -> int:
    """0 for a member that has no log. Raises `OSError` for one that cannot be read."""
    files = []
    with suppress(FileNotFoundError):
        files = [file for file in Path(data, "member/wal").iterdir() if file.suffix == ".wal"]
    for file in sorted(files, reverse=True):
        states = [record for record in _records(file) if record.startswith(_HARD_STATE)]
        commits = []
        for record in states[-2:]:  # a crash may have torn the last one
            with suppress(IndexError, KeyError):
                commits.append(int(_fields(_fields(record)[_DATA])[_COMMIT]))
        if commits:
            return max(commits)
    return 0


def _records(file: Path) -> Iterator[bytes]:
    content, at = file.read_bytes(), 0
    while length := int.from_bytes(content[at : at + 7], "little"):
        yield content[at + 8 : at + 8 + length]
        at += 8 + length + -length % 8


def _fields(message: bytes) -> dict[int, Any]:
    """The numbers and byte strings of a protobuf message."""
    fields: dict[int, Any] = {}
    while message:
        tag, message = _varint(message)
        number, message = _varint(message)
        fields[tag >> 3] = number
        if tag & 2:
            fields[tag >> 3], message = message[:number], message[number:]
    return fields


def _varint(message: bytes) -> tuple[int, bytes]:
    if not message[0] & 0x80:
        return message[0], message[1:]
    higher, rest = _varint(message[1:])
    return higher << 7 | message[0] & 0x7F, rest


if __name__ == "__main__":
    print(committed_index(sys.argv[1]))
