"""What a data folder of PostgreSQL says about itself."""

from __future__ import annotations

import os
import struct
from contextlib import suppress
from typing import NamedTuple

from pgstead.agent.common.files import read_text


class Postmaster(NamedTuple):
    """Lines of postmaster.pid (PostgreSQL's pidfile.h); empty where the file lacks them."""

    pid: str
    started: str
    status: str
    sockets: str = ""


def read_postmaster(data: str) -> Postmaster:
    """A server that was killed leaves this file behind."""
    lines = [*(read_text(f"{data}/postmaster.pid") or "").splitlines(), *[""] * 8]
    return Postmaster(lines[0], lines[2], lines[7].strip(), lines[4])


def is_running(data: str | os.PathLike[str]) -> bool:
    """A server that was killed leaves its file, and another process may get its id."""
    with suppress(OSError):
        pid = read_postmaster(str(data)).pid
        return bool(pid) and os.path.samefile(data, f"/proc/{pid}/cwd")
    return False


SHUT_DOWN, IN_PRODUCTION = 1, 6
"""Of `DBState` in pg_control.h."""


def read_control(data: str) -> tuple[int, int]:
    """The server's state, and the position of its last checkpoint.

    They are read from ControlFileData (pg_control.h), since a program would take too long to start.
    The server may be writing it, so two reads must agree.
    """
    with open(f"{data}/global/pg_control", "rb") as file:
        while (content := os.pread(file.fileno(), 512, 0)) != os.pread(file.fileno(), 512, 0):
            pass
    _, _, _, state, _, position = struct.unpack_from("QIIiqQ", content)
    return state, position


def data_version(data: str) -> int:
    """The major version of the data; 0 without data."""
    return int(read_text(f"{data}/PG_VERSION") or 0)


def parse_controldata(output: str) -> dict[str, str]:
    """What pg_controldata prints with LC_ALL=C, by the beginning of each line."""
    lines = (line.partition(":") for line in output.splitlines())
    return {name: value.strip() for name, _, value in lines if value}
