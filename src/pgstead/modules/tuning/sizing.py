"""The settings for a PostgreSQL that has so much memory, so many cores, and such a disk. Pure.

for one in sized(Share(memory=16 * GB, cores=4, disk=500 * GB)):
    print(one.name, one.value, one.reason)
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from types import MappingProxyType

from pgstead.agent.common.units import counted, format_size
from pgstead.machine import Capacity
from pgstead.modules.parts.extensions import LIBRARIES, STATEMENTS, counts_statements, preloading
from pgstead.spec.cluster import DEFAULT_CONNECTIONS
from pgstead.spec.parameters import values

GB = 1024
"""All sizes are in MB."""

SYSTEM, ETCD, BALANCER = 512, 512, 128
"""Memory that is not PostgreSQL's: for the system with Patroni and the agent, and for the servers
that share a host."""

TOLERANCE = 1.15
"""Sizes that differ by less count as unchanged: a new kernel must not cause a restart."""

FIRST_WITH_LZ4 = 15
TIMESCALE_WORKERS = 16
"""The default of timescaledb.max_background_workers."""

NOTHING: Mapping[str, object] = MappingProxyType({})


@dataclass(frozen=True, slots=True)
class Share:
    """What one PostgreSQL server may use of its machine; `disk` is None if nobody knows.

    `wal_disk` is None unless pg_wal has a disk of its own.
    """

    memory: int
    cores: int
    disk: int | None
    rotating: bool = False
    wal_disk: int | None = None

    @property
    def wal_room(self) -> int | None:
        """The size of the disk that holds the WAL."""
        return self.wal_disk or self.disk

    def __str__(self) -> str:
        kind = "HDD" if self.rotating else "SSD"
        disk = (
            f"{format_size(self.disk << 20)} of {kind}"
            if self.disk
            else f"an {kind} of unknown size"
        )
        memory = format_size(self.memory << 20)
        wal = f", with {format_size(self.wal_disk << 20)} for WAL" if self.wal_disk else ""
        return f"{memory} of memory, {counted(self.cores, 'core')} and {disk}{wal}"


MODEST = Share(memory=512, cores=2, disk=40 * GB)
"""For this computer, which has other work to do: about PostgreSQL's own defaults."""


@dataclass(frozen=True, slots=True)
class Sized:
    """A parameter's value, and why. If the stack file has `given` another, that one counts."""

    name: str
    value: str
    reason: str
    given: str | None = None


def share_of(machine: Capacity, *, servers: int = 1, etcd: int = 0, balancers: int = 0) -> Share:
    """What is left for each of the stack's PostgreSQL `servers` there, beside its other servers."""
    servers += machine.other_servers
    others = SYSTEM + etcd * ETCD + balancers * BALANCER
    left = max(machine.memory - machine.given_away, machine.memory // 4)
    memory = max(left - others, left // 2)
    # Who names a part of the memory takes as much of the rest; a small one causes no restart.
    part = left / machine.memory if left * TOLERANCE < machine.memory else 1
    disk = machine.disk and int(machine.disk * part) // servers
    wal_disk = machine.wal_disk and int(machine.wal_disk * part) // servers
    cores = max(1, round(machine.cores * part) // servers)
    return Share(memory // servers, cores, disk, machine.rotating, wal_disk)


def smallest(shares: Iterable[Share]) -> Share:
    """What all of them have."""
    every = list(shares)
    wal_room = min((share.wal_room for share in every if share.wal_room), default=None)
    return Share(
        min(one.memory for one in every),
        min(one.cores for one in every),
        min((one.disk for one in every if one.disk), default=None),
        any(one.rotating for one in every),
        wal_room if any(share.wal_disk for share in every) else None,
    )


def remeasured(before: Mapping[str, Share], now: Mapping[str, Share | None]) -> dict[str, Share]:
    """The shares of a cluster's members, by machine; `now` has None for one that was not asked.

    That one keeps its share. A new member that is about as large as another counts as equal to it.
    """
    found: dict[str, Share] = {}
    for machine, share in sorted(now.items(), key=lambda item: item[1].memory if item[1] else 0):
        if share is None:
            found |= {machine: before[machine]} if machine in before else {}
            continue
        former = [before[machine]] if machine in before else []
        found[machine] = _settled(share, [*former, *found.values(), *before.values()])
    return found


def _settled(share: Share, others: Sequence[Share]) -> Share:
    def near(size: int, sizes: Iterable[int | None]) -> int:
        alike = (one for one in sizes if one and max(one, size) < TOLERANCE * min(one, size))
        return next(alike, size)

    memory = near(share.memory, (one.memory for one in others))
    disk = share.disk and near(share.disk, (one.disk for one in others))
    wal_disk = share.wal_disk and near(share.wal_disk, (other.wal_disk for other in others))
    return replace(share, memory=memory, disk=disk, wal_disk=wal_disk)


def memory_of_its_own(share: Share, memory: int, given: Mapping[str, object]) -> dict[str, str]:
    """The parameters that differ on a member with more `memory` than the cluster's `share`."""
    pairs = zip(_memory(share, given), _memory(replace(share, memory=memory), given), strict=True)
    return {
        own.name: own.value
        for all_, own in pairs
        if own.name not in given and own.value != all_.value
    }


def sized(
    share: Share,
    major: int | None = None,
    given: Mapping[str, object] = NOTHING,
    *,
    timescale: bool = False,
) -> tuple[Sized, ...]:
    """The settings for a server of that version; `given` are the stack file's, in lower case.

    Values that depend on another follow the one that is given. With `timescale`, there is room for
    TimescaleDB's workers.
    """
    found = (
        *_memory(share, given),
        *_wal(share, major, given),
        *_planner(share),
        *_parallel(share, given, timescale=timescale),
        *_autovacuum(share),
        *_limits(share, given),
        *_recording(),
    )
    libraries = str(given.get(LIBRARIES, ""))
    if not counts_statements(given):  # the one value that is added to, not replaced
        libraries = preloading(libraries, [STATEMENTS])
    return (
        *(
            replace(one, given=values.text(given[one.name])) if one.name in given else one
            for one in found
        ),
        Sized(LIBRARIES, libraries, f"{STATEMENTS} counts what each statement costs"),
    )


def _memory(share: Share, given: Mapping[str, object]) -> Iterator[Sized]:
    memory = share.memory
    buffers = max(32, memory // 4)
    why = "a quarter of the memory: the kernel caches with the rest"
    yield Sized("shared_buffers", _size(buffers), why)
    why = "three quarters of the memory: tells the planner how much is cached"
    yield Sized("effective_cache_size", _size(memory * 3 // 4), why)
    sessions = _number(given, "max_connections", DEFAULT_CONNECTIONS) + share.cores
    left = memory - _megabytes(given, "shared_buffers", "8kB", buffers)
    why = f"each of {sessions} sessions and workers may sort or hash three times at once"
    yield Sized("work_mem", _size(_within(4, left // (3 * sessions), 256)), why)
    why = "a sixteenth of the memory, from 64MB to 2GB: indexes are sorted in memory"
    yield Sized("maintenance_work_mem", _size(_within(64, memory // 16, 2 * GB)), why)
    workers = _number(given, "autovacuum_max_workers", _vacuums(share))
    why = f"{workers} workers share an eighth of the memory, with 16MB to 1GB each"
    yield Sized("autovacuum_work_mem", _size(_within(16, memory // (8 * workers), GB)), why)


def _wal(share: Share, major: int | None, given: Mapping[str, object]) -> Iterator[Sized]:
    most = _most_wal(share)
    why = (
        "a tenth of the WAL's disk, at most twice the memory and 16GB: after each checkpoint, whole"
        " pages are logged again; more WAL takes longer to recover"
    )
    yield Sized("max_wal_size", _size(most), why)
    least = max(32, _megabytes(given, "max_wal_size", "MB", most) // 8)
    yield Sized("min_wal_size", _size(least), "an eighth of that: files are reused, not created")
    yield Sized("checkpoint_timeout", "15min", "a third as many checkpoints as by default")
    yield Sized("checkpoint_completion_target", "0.9", "spreads a checkpoint's writes")
    if major is not None and major >= FIRST_WITH_LZ4:
        why = "whole pages take less room in the WAL, the archive and the network"
        yield Sized("wal_compression", "lz4", why)


def _most_wal(share: Share) -> int:
    return _within(128, min(2 * share.memory, (share.wal_room or 20 * GB) // 10), 16 * GB)


def _planner(share: Share) -> Iterator[Sized]:
    if share.rotating:
        yield Sized("random_page_cost", "4", "a hard disk has to seek")
        yield Sized("effective_io_concurrency", "2", "a hard disk reads one page at a time")
    else:
        yield Sized("random_page_cost", "1.1", "an SSD reads scattered pages almost as fast")
        yield Sized("effective_io_concurrency", "64", "an SSD reads many pages at once")
    yield Sized("jit", "off", "compiling a query often takes longer than running it")


def _parallel(share: Share, given: Mapping[str, object], *, timescale: bool) -> Iterator[Sized]:
    workers = max(8, share.cores + 4)
    why = "one for each core, and four for subscriptions and extensions; at least 8"
    if timescale:
        jobs = _number(given, "timescaledb.max_background_workers", TIMESCALE_WORKERS)
        workers += jobs
        why += f", and {jobs} more for TimescaleDB's jobs"
    yield Sized("max_worker_processes", str(workers), why)
    busy = min(share.cores, _number(given, "max_worker_processes", workers))
    yield Sized("max_parallel_workers", str(busy), "one for each core")
    each = str(min(share.cores // 2, busy, 4))
    why = "half of the cores, at most 4: the others stay free"
    yield Sized("max_parallel_workers_per_gather", each, why)
    yield Sized("max_parallel_maintenance_workers", each, why)


def _autovacuum(share: Share) -> Iterator[Sized]:
    why = "a quarter of the cores, from 3 to 8"
    yield Sized("autovacuum_max_workers", str(_vacuums(share)), why)
    limit = 400 if share.rotating else _within(400, 250 * share.cores, 2000)
    why = "vacuum keeps up with what these cores and this disk can write; the default is 200"
    yield Sized("autovacuum_vacuum_cost_limit", str(limit), why)
    why = "a table is vacuumed when a twentieth of its rows is dead, not a fifth"
    yield Sized("autovacuum_vacuum_scale_factor", "0.05", why)
    why = "its statistics are renewed when a twentieth has changed, not a tenth"
    yield Sized("autovacuum_analyze_scale_factor", "0.05", why)


def _vacuums(share: Share) -> int:
    return _within(3, share.cores // 4, 8)


def _limits(share: Share, given: Mapping[str, object]) -> Iterator[Sized]:
    if share.disk is None:
        return
    quarter = min(share.disk // 4, 1024 * GB)  # temp_file_limit ends below 2 TB
    why = "a quarter of the disk for each process: the query fails, not the server"
    yield Sized("temp_file_limit", _size(quarter), why)
    usual = _megabytes(given, "max_wal_size", "MB", _most_wal(share))
    kept = min(max((share.wal_disk or share.disk) // 4, 2 * usual), 1024 * GB)
    why = (
        "a quarter of the WAL's disk, at least twice max_wal_size: the slot is lost, not the server"
    )
    yield Sized("max_slot_wal_keep_size", _size(kept), why)


def _recording() -> Iterator[Sized]:
    yield Sized("track_io_timing", "on", "shows how long statements wait for the disk")
    why = "commands such as CREATE ROLE would be kept with their passwords"
    yield Sized(f"{STATEMENTS}.track_utility", "off", why)
    yield Sized("log_min_duration_statement", "1s", "logs slow statements")
    yield Sized("log_parameter_max_length", "0", "but not their parameters, which may be secret")
    yield Sized("log_lock_waits", "on", "logs who waits for whom, after deadlock_timeout")
    yield Sized("log_temp_files", "64MB", "logs statements that spill to disk")
    yield Sized("log_autovacuum_min_duration", "1min", "logs long runs of autovacuum")
    yield Sized("log_line_prefix", "%m [%p] %q%u@%d ", "role and database in each line of the log")


def _within(least: int, value: int, most: int) -> int:
    return max(least, min(value, most))


def _number(given: Mapping[str, object], name: str, otherwise: int, unit: str | None = None) -> int:
    """A given number; one that PostgreSQL would refuse is reported elsewhere."""
    found = values.integer(values.text(given[name]), unit) if name in given else None
    return found if found is not None and found > 0 else otherwise


def _megabytes(given: Mapping[str, object], name: str, unit: str, otherwise: int) -> int:
    each = 128 if unit == "8kB" else 1
    return _number(given, name, otherwise * each, unit) // each


def _size(megabytes: int) -> str:
    """Rounded down by less than a sixteenth, to a number that people can read."""
    rounded = megabytes - megabytes % (1 << max(0, megabytes.bit_length() - 5))
    return f"{rounded // GB}GB" if rounded % GB == 0 else f"{rounded}MB"
