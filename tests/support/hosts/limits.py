"""Makes a host small: its servers get little memory, or a share of one processor."""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from pathlib import Path

import psycopg
import pytest

from pgstead.waiting import wait
from support.hosts.lab import Host

CGROUPS = Path("/sys/fs/cgroup")
SESSIONS = 80

needs_cgroups = pytest.mark.skipif(
    not all((CGROUPS / name).is_dir() for name in ("cpu", "memory")),
    reason="needs cgroups of version 1 for processors and memory",
)


def little_memory(host: Host, size: int) -> AbstractContextManager[Path]:
    return _limited(host, "memory", {"limit_in_bytes": size, "swappiness": 0})


def small_processor(host: Host, share: float) -> AbstractContextManager[Path]:
    """All processes compete as equals, whatever weights their units have."""
    return _limited(host, "cpu", {"cfs_quota_us": int(share * 100_000)})


def use_up_the_memory(dsn: str) -> None:
    """Each session stays smaller than Patroni, which the kernel would choose by size."""
    with ExitStack() as sessions, suppress(psycopg.OperationalError):
        for _ in range(SESSIONS):
            session = psycopg.connect(dsn, autocommit=True)
            sessions.callback(session.close)
            for part in range(12):
                session.execute(f"select set_config('a.b{part}', repeat('x', 1000000), false) = ''")


def _processes(host: Host) -> list[str]:
    """Those of all its servers, as this computer numbers them."""
    services = Path(f"/proc/{host.first}/root/sys/fs/cgroup/system.slice")
    return [
        pid for one in services.glob("pgstead_*/cgroup.procs") for pid in one.read_text().split()
    ]


@contextmanager
def _limited(host: Host, controller: str, limits: Mapping[str, int]) -> Iterator[Path]:
    """Its servers share a cgroup below this process's own, so nothing else is affected."""
    lines = (line.split(":") for line in Path("/proc/self/cgroup").read_text().splitlines())
    place = next(place for _, names, place in lines if controller in names.split(","))
    own = CGROUPS / controller / place.lstrip("/")
    group = own / f"pgstead-test-{os.getpid()}-{host.name}"

    def move(pids: list[str], into: Path) -> None:
        for pid in pids:
            with suppress(ProcessLookupError):
                (into / "cgroup.procs").write_text(pid)

    def is_empty() -> bool:
        left = (group / "cgroup.procs").read_text().split()
        move(left, own)
        return not left

    group.mkdir()
    try:
        for name, value in limits.items():
            (group / f"{controller}.{name}").write_text(str(value))
        move(_processes(host), group)
        yield group
    finally:
        wait(is_empty, deadline=30, what="the processes to leave their cgroup")
        group.rmdir()
