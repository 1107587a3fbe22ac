"""Tells a leader that is slow under its clients' load from one that is sick.

Such load would follow it to the next leader. Only PostgreSQL's own processes count: what else
keeps a host busy would stay behind.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from typing import NamedTuple

from pgstead.agent.postgres.server_processes import read_proc

COMMIT_SECONDS = 5.0
"""How much longer than `stall` a leader whose host runs may send no WAL, or take no connection."""

BUSY_SECONDS = 9.0
"""How much longer than `stall` one sign of load counts. A starved agent gives few of them."""

MANY_RUNNING, _MANY_PAGE_INS = 8, 100
"""Processes that want a processor, and pages that were read back into memory since the last sample.

They need not prove overload, since they only explain a leader that the standbys find slow.
"""

_POSTMASTER_SECONDS = 5.0
"""The standbys' probes give a postmaster that works a new child more often than this."""


class ProcessState(NamedTuple):
    """From /proc/PID/stat. Each fork, and each child that has ended, adds to `faults`."""

    running: bool
    faults: int
    page_ins: int


ENDED = ProcessState(running=False, faults=0, page_ins=0)


def read_process(pid: str) -> ProcessState:
    fields = read_proc(f"{pid}/stat").rpartition(") ")[2].split()
    if not fields:
        return ENDED
    minor, childrens_minor, major = map(int, fields[7:10])
    return ProcessState(fields[0] == "R", minor + childrens_minor + major, major)


class LoadGauge:
    """Judges one sample after another. Pure."""

    def __init__(self) -> None:
        self._postmaster = ENDED
        self._children: Mapping[str, ProcessState] = {}
        self._worked_at = -math.inf

    def is_busy(
        self,
        postmaster: ProcessState,
        children: Mapping[str, ProcessState],
        now: float,
        *,
        disk_hangs: bool,
    ) -> bool:
        """No load explains a postmaster that stands still, and only paging a disk that does."""
        before, earlier = self._postmaster, self._children
        self._postmaster, self._children = postmaster, children
        if postmaster.running or postmaster.faults != before.faults:
            self._worked_at = now
        page_ins = sum(
            child.page_ins - earlier[pid].page_ins
            for pid, child in children.items()
            if pid in earlier and child != ENDED
        )
        running = sum(child.running for child in children.values())
        has_login_queue = postmaster.running and before.running
        lacks_processors = (running >= MANY_RUNNING or has_login_queue) and not disk_hangs
        return not self.stands_still(now) and (lacks_processors or page_ins >= _MANY_PAGE_INS)

    def stands_still(self, now: float) -> bool:
        return now - self._worked_at >= _POSTMASTER_SECONDS
