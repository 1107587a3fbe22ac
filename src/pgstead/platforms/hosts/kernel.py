"""Settings of a host's kernel and systemd that hurt a database, and how to change them."""

from __future__ import annotations

import math
import re
from collections.abc import Iterator, Mapping

from pgstead.agent.common.units import format_size
from pgstead.platforms.finding import Finding

_MIB, _GIB = 1024**2, 1024**3
_SWAPPINESS = 10
_UNWRITTEN = 4 * _GIB
"""So much data keeps a disk busy for many seconds."""

_LARGE_SHARED_MEMORY = 8 * _GIB
"""With pages of 4 kB, a session that has read all of it needs 16 MB of page tables."""

_BESIDE_BUFFERS = 1.05
"""All of PostgreSQL's shared memory, as a multiple of a large shared_buffers."""

_LAST_SYSTEM_USER = 999
_SLOW_CLOCKS = ("hpet", "acpi_pm")
_HUGE_PAGES = "/sys/kernel/mm/transparent_hugepage/enabled"

_Advice = tuple[str, str, str]
"""A setting, its value, and why and how to change it."""


def kernel_findings(
    host: str, settings: Mapping[str, str], memory: int, *, postgres: bool = True
) -> list[Finding]:
    """Advice on the `settings` that `agent/hosts/kernel.sh` has read; `memory` is in bytes."""
    if not settings:
        return []
    found = [*_out_of_memory(settings, memory), *_stalls(settings, memory)]
    if postgres:
        found += (*_for_postgres(settings, memory), *_huge_pages(settings, memory))
    return [
        Finding(f"{host}: {name}", True, value, hint=hint, advice=True)
        for name, value, hint in found
    ] or [Finding(f"{host}: kernel", True, "no setting that is known to hurt")]


def _out_of_memory(settings: Mapping[str, str], memory: int) -> Iterator[_Advice]:
    for name, why in (
        ("vm.panic_on_oom", "when memory runs out, the whole host crashes instead of one query"),
        (
            "vm.oom_kill_allocating_task",
            "when memory runs out, the kernel may kill etcd or Patroni",
        ),
    ):
        if _number(settings, name):
            yield name, settings[name], _sysctl(settings, why, name, 0)
    name = "vm.overcommit_memory"
    if settings.get(name) == "1":
        why = "a request for more memory than the host has ends in a crash instead of an error"
        yield name, "1", _sysctl(settings, why, name, 0)
    # Reserved huge pages are outside the limit (the kernel's overcommit-accounting).
    usable = (_number(settings, "CommitLimit") + _number(settings, "Hugetlb")) * 1024
    if settings.get(name) == "2" and 0 < usable < 0.75 * memory:
        why = "programs get `out of memory` while much of it is free"
        found = f"2, with a limit of {format_size(usable)}"
        yield name, found, _sysctl(settings, why, "vm.overcommit_ratio", 90)
    if settings.get("systemd-oomd") == "kill":
        why = "under memory pressure it kills all of PostgreSQL and Patroni instead of one query"
        yield "systemd-oomd", "watches services", _run(why, "systemctl mask --now systemd-oomd")


def _stalls(settings: Mapping[str, str], memory: int) -> Iterator[_Advice]:
    name = "vm.swappiness"
    if _number(settings, "SwapTotal") and _number(settings, name) > _SWAPPINESS:
        why = "servers are swapped out in favour of cached files, and then answer late"
        yield name, f"{settings[name]}, with swap", _sysctl(settings, why, name, 1)
    name = "vm.dirty_background_bytes"
    unwritten = _number(settings, name)
    unwritten = unwritten or memory * _number(settings, "vm.dirty_background_ratio") // 100
    if unwritten > _UNWRITTEN:
        why = "much data is written at once, while commits and etcd wait for the disk"
        found = f"up to {format_size(unwritten)}"
        yield "unwritten data", found, _sysctl(settings, why, name, 256 * _MIB)


def _for_postgres(settings: Mapping[str, str], memory: int) -> Iterator[_Advice]:
    name = "vm.zone_reclaim_mode"
    if _number(settings, name):
        why = "cached data is dropped while another processor's memory is free"
        yield name, settings[name], _sysctl(settings, why, name, 0)
    if "[always]" in settings.get("transparent_hugepage", ""):
        why = "sessions take more memory, and can stall while the kernel compacts it"
        file = "/etc/tmpfiles.d/huge-pages.conf"
        command = (
            f"echo 'w {_HUGE_PAGES} - - - - madvise' > {file}; systemd-tmpfiles --create {file}"
        )
        yield "transparent huge pages", "always", _run(why, command, _where(settings))
    shared, wanted = _number(settings, "shm"), min(_GIB, memory // 4)
    if 0 < shared < wanted:
        why = "parallel queries fail with `could not resize shared memory segment`"
        entry = "tmpfs /dev/shm tmpfs nosuid,nodev,size=50% 0 0"
        hint = f"{why}. Put `{entry}` into /etc/fstab, and run: mount -o remount /dev/shm"
        yield "/dev/shm", format_size(shared), hint  # noqa: S108 - only named
    # It is on unless it is set, and spares system users (logind.conf(5)).
    removes = settings.get("RemoveIPC", "").lower() not in ("no", "false", "off", "0")
    if removes and _number(settings, "postgres_uid") > _LAST_SYSTEM_USER:
        why = "systemd deletes PostgreSQL's shared memory when the user postgres logs out"
        folder = "/etc/systemd/logind.conf.d"
        command = (
            f"mkdir -p {folder}; printf '[Login]\\nRemoveIPC=no\\n' > {folder}/postgres.conf;"
            " systemctl restart systemd-logind"
        )
        yield "RemoveIPC", "on, and postgres is no system user", _run(why, command)
    if settings.get("clocksource") in _SLOW_CLOCKS:
        hint = (
            "reading this clock is slow, and PostgreSQL reads it for each I/O that it times."
            " Set `track_io_timing: off` in its parameters"
        )
        yield "clock source", settings["clocksource"], hint


def _huge_pages(settings: Mapping[str, str], memory: int) -> Iterator[_Advice]:
    """For the servers that run; without any, for the shared_buffers that `tuning` would set."""
    page, reserved = _number(settings, "Hugepagesize") * 1024, _number(settings, "HugePages_Total")
    ranges = re.findall("([0-9a-f]+)-([0-9a-f]+)", settings.get("shared_memory", ""))
    running = [int(end, 16) - int(start, 16) for start, end in ranges]
    # A container may have much less memory than it shows.
    sizes = running or ([] if settings.get("container") else [int(memory / 4 * _BESIDE_BUFFERS)])
    if not page or sum(sizes) < _LARGE_SHARED_MEMORY:
        return
    needed = sum(math.ceil(size / page) for size in sizes)
    if reserved >= needed:
        return
    why = f"each session takes up to {format_size(max(sizes) // 512)} for its page tables." + (
        " PostgreSQL uses the pages from its next start"
        if running
        else " This number is for a shared_buffers of a quarter of the memory"
    )
    found = f"{reserved} reserved, {needed} needed for {format_size(sum(sizes))} of shared memory"
    # The margin is for settings that grow a little, such as max_connections.
    yield "huge pages", found, _sysctl(settings, why, "vm.nr_hugepages", needed + needed // 100)


def _number(settings: Mapping[str, str], name: str) -> int:
    """0 for what the host does not have."""
    text = settings.get(name, "")
    return int(text) if text.isdecimal() else 0


def _sysctl(settings: Mapping[str, str], why: str, name: str, value: int) -> str:
    file = "/etc/sysctl.d/99-tuning.conf"
    return _run(why, f"echo {name}={value} >> {file}; sysctl -p {file}", _where(settings))


def _where(settings: Mapping[str, str]) -> str:
    """A container cannot change its kernel."""
    return " on the machine that runs the container" if settings.get("container") else ""


def _run(why: str, command: str, where: str = "") -> str:
    return f"{why}. As root{where}:\n  {command}"
