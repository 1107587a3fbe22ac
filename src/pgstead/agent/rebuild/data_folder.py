"""What the files of a standby say: whether they are damaged, and whether the leader lacks any."""

from __future__ import annotations

import os
import re
import subprocess
from contextlib import suppress

from pgstead.agent.common.process import start_program
from pgstead.agent.common.wal import WAL_FILE_NAME, format_lsn
from pgstead.agent.rebuild.conditions import BROKEN_FILE, LeaderWal, holds_more


def control_file_damage(programs: str, data: str) -> str:
    """What is wrong with pg_control; empty if nothing, or if there is no data."""
    with suppress(OSError):
        if os.listdir(data):
            code, said = _read_with(f"{programs}/pg_controldata", data)
            damage = f"pg_control.*: {BROKEN_FILE}" if code else "does not match"
            wrong = [line for line in said if re.search(damage, line)]
            return "".join(wrong[:1]).removeprefix("pg_controldata: error: ")
    return ""


def is_ahead(programs: str, data: str, leader: LeaderWal) -> bool | None:
    """Whether its WAL holds transactions that the leader lacks; None if it cannot be read."""
    waldump, wal = f"{programs}/pg_waldump", f"{data}/pg_wal"
    with suppress(OSError):
        names = sorted(filter(WAL_FILE_NAME.fullmatch, os.listdir(wal)))
        if _system_in_wal(waldump, wal, names) != leader.system:
            return None
        for name, at in leader.beyond(names):
            # pg_waldump leaves out a record that goes on in a file which it was not given.
            following = [one for one in [leader.after(name)] if one in names]
            start = f"--start={format_lsn(at)}"
            words = ("--rmgr=Transaction", start, f"--path={wal}", name, *following)
            code, said = _read_with(waldump, *words)
            found = holds_more(said)
            if code > 1 or found is not False:
                return found or None
        return False
    return None


def _system_in_wal(waldump: str, wal: str, names: list[str]) -> str | None:
    """The cluster's id, from the newest file with a valid record: others wait for later use.

    It follows the 24 bytes of the first page's header (PostgreSQL's xlog_internal.h).
    """
    for name in reversed(names):
        if any("desc: " in line for line in _read_with(waldump, "-n1", f"{wal}/{name}")[1]):
            with open(f"{wal}/{name}", "rb") as file:
                return str(int.from_bytes(file.read(32)[24:], "little"))
    return None


def _read_with(*words: str) -> tuple[int, list[str]]:
    """A program's exit code and lines. pg_waldump's are many: they end with the first commit.

    Raises `OSError` if it was killed, since its silence then proves nothing.
    """
    lines: list[str] = []
    with start_program(words, {**os.environ, "LC_ALL": "C"}, stderr=subprocess.STDOUT) as process:
        for line in (raw.decode(errors="replace") for raw in process.stdout or ()):
            if holds_more([line]):
                process.kill()
                return 0, [line]
            if not line.startswith("rmgr: ") or not lines:
                lines.append(line.strip())
    if process.returncode < 0:
        raise OSError(f"{words[0]} was killed")
    return process.returncode, lines
