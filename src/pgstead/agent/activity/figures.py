"""The figures of the host and of a pooler since the last reading."""

from __future__ import annotations

import os
import time
from collections.abc import Mapping
from contextlib import closing
from typing import Any

from pgstead.agent.activity.periods import Period, gauges_of, joined_key
from pgstead.agent.daemon.libpq import SqlSession
from pgstead.agent.daemon.member import LocalMember
from pgstead.agent.postgres.server_processes import read_proc

_SECTOR_BYTES = 512


class HostReader:
    """Shares are from 0 to 1, and sizes in bytes. The disk is the one with the `data`."""

    def __init__(self, data: str) -> None:
        self._data = data
        self._before: dict[str, float] = {}

    def read(self) -> Period:
        """Raises `OSError`."""
        before = self._before
        self._before = self._counters()
        added = {name: now - before[name] for name, now in self._before.items() if name in before}
        memory = read_proc("meminfo").partition("MemAvailable:")[2].split()
        disk = os.statvfs(self._data)
        figures: dict[str, float] = {"disk_free": disk.f_bavail * disk.f_frsize}
        if memory:
            figures["memory_available"] = int(memory[0]) * 1024
        for names, whole in (
            (("processor", "io_wait", "stolen"), added.get("ticks", 0)),
            (("disk_busy", "disk_read", "disk_written"), added.get("seconds", 0)),
        ):
            if whole > 0:
                figures.update(
                    {name: max(0, added[name]) / whole for name in names if name in added}
                )
        return Period(host=gauges_of(figures))

    def _counters(self) -> dict[str, float]:
        """From proc_stat(5) and the kernel's iostats.rst. ZFS and overlays have no such device."""
        counters = {"seconds": time.monotonic()}
        if ticks := [int(field) for field in read_proc("stat").split()[1:9]]:
            idle, io_wait, stolen = (ticks[column] for column in (3, 4, 7))
            counters.update(ticks=sum(ticks), io_wait=io_wait, stolen=stolen)
            counters["processor"] = sum(ticks) - idle - io_wait - stolen
        device = os.stat(self._data).st_dev
        for fields in map(str.split, read_proc("diskstats").splitlines()):
            if os.makedev(int(fields[0]), int(fields[1])) == device:
                counters["disk_read"] = int(fields[5]) * _SECTOR_BYTES
                counters["disk_written"] = int(fields[9]) * _SECTOR_BYTES
                counters["disk_busy"] = int(fields[12]) / 1000
        return counters


class PoolerReader:
    """Only a primary's agent asks, so that each queue is recorded once.

    `waited` comes from a counter, so it includes a queue that has come and gone between readings.
    """

    def __init__(self, member: LocalMember, pooler: Mapping[str, Any]) -> None:
        self._member = member
        self._pooler = pooler
        self._before: float | None = None

    def read(self) -> Period:
        """Raises `SqlError`."""
        before = self._before
        self._before = None
        if os.path.exists(f"{self._member.data}/standby.signal"):
            return Period()
        login = {**self._pooler["login"], "dbname": "pgbouncer", "options": ""}
        with closing(SqlSession(self._member, **login)) as console:
            pools = [dict(zip(console.columns, row)) for row in console.rows("SHOW POOLS")]
            stats = [dict(zip(console.columns, row)) for row in console.rows("SHOW STATS")]
        self._before = waited = sum(int(row["total_wait_time"]) for row in stats) / 1e6
        figures: dict[str, float] = {
            "waiting": sum(int(pool["cl_waiting"]) for pool in pools),
            "longest_wait": max((int(pool["maxwait"]) for pool in pools), default=0),
        }
        if before is not None:  # a new process counts from zero
            figures["waited"] = waited - before if waited >= before else waited
        machine = self._pooler["machine"]
        named = {joined_key(machine, name): value for name, value in figures.items()}
        return Period(poolers=gauges_of(named))
