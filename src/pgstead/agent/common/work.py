"""How much work processes have done, as /proc tells it."""

from __future__ import annotations

import os
from collections.abc import Iterable
from contextlib import suppress

from pgstead.agent.common.files import read_text


def stat_of(pid: str) -> list[str]:
    """The fields behind the name, see proc_pid_stat(5); none if the process has ended."""
    return (read_text(f"/proc/{pid}/stat") or "").rpartition(")")[2].split()


def work_of(pids: Iterable[str]) -> tuple[float, int, int]:
    """MiB of input and output plus seconds of a processor, and the bytes read and written."""
    seconds, read, written = 0.0, 0, 0
    for pid in pids:
        seconds += sum(map(int, stat_of(pid)[11:15])) / os.sysconf("SC_CLK_TCK")
        with suppress(ValueError):
            got, wrote = map(int, (read_text(f"/proc/{pid}/io") or "").split()[1:4:2])
            read, written = read + got, written + wrote
    return seconds + (read + written) / (1 << 20), read, written
