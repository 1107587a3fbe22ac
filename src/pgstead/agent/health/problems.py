"""The checks of disks, memory, etcd and slots, for `status`, the sentinel and the agents."""

from __future__ import annotations

import os
import re
from collections import deque
from collections.abc import Hashable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from pgstead.agent.common.units import format_size, rough_span
from pgstead.agent.health.finding import DISK, MEMORY, NOTICE, PROBLEM, WARNING, Finding
from pgstead.agent.health.limits import (
    ETCD_SHARE,
    FILLING,
    FULL_LATER,
    FULL_SOON,
    GROWTH_WINDOW,
    LEAST_FREE,
    LEAST_GROWTH,
    LEAST_MEMORY,
    LEAST_SHARE,
    MUCH_ROOM,
    UNREAD,
    WAL_FILE,
)

ANY_FILE = "FILE"
"""Stands for the stack file in hints: the machines do not know where it is."""

NO_LEADER = "Patroni has no leader"
NO_SERVER = "no PostgreSQL server of the cluster answers"

# In stored notes, these two have their sentence as their subject.
NO_STANDBY = Finding(
    "there is no synchronous standby; in strict mode, writes wait for one", "no_standby", key=""
)
IS_PAUSED = Finding("Patroni is paused: no failover will happen", "paused", key="")


@dataclass(frozen=True)
class Disk:
    """A file system with data, by its mount point; sizes in bytes, `inodes` are the free ones.

    Blocks that are reserved for root are neither `free` nor `used`.
    """

    mount: str
    size: int
    free: int
    inodes: int | None = None
    used: int | None = None

    @property
    def percent(self) -> int:
        """How full it is, as `df` counts: without the reserved blocks, and rounded up."""
        return -(-100 * (self._usable - self.free) // max(self._usable, 1))

    @property
    def _usable(self) -> int:
        return self.size if self.used is None else self.used + self.free

    @property
    def filling(self) -> str:
        """A warning while there is still space, in words; empty if there is more than enough."""
        if self.free >= FILLING * self._usable:
            return ""
        free = f"{format_size(self.free)} of {format_size(self.size)}"
        return f"the disk at {self.mount} is filling up: {free} are free"

    @property
    def trouble(self) -> str:
        """The disk's problem, in words; empty if there is space."""
        if self.inodes == 0:
            return f"the disk at {self.mount} is full: it can hold no more files"
        if self.free >= min(LEAST_FREE, LEAST_SHARE * self._usable):
            return ""
        level = "full" if self.free < WAL_FILE else "nearly full"
        return (
            f"the disk at {self.mount} is {level}: {format_size(self.free)} of"
            f" {format_size(self.size)} are free"
        )


def disk_of(mount: str, found: os.statvfs_result) -> Disk:
    """Some file systems, such as btrfs, have no fixed number of inodes, and say 0."""
    blocks = (found.f_blocks, found.f_bavail, found.f_blocks - found.f_bfree)
    size, free, used = (one * found.f_frsize for one in blocks)
    return Disk(mount, size, free, found.f_ffree if found.f_files else None, used)


@dataclass(frozen=True)
class Memory:
    """A machine's memory in bytes."""

    size: int
    available: int

    @property
    def trouble(self) -> str:
        """The memory's problem, in words; empty if there is enough."""
        if self.available >= LEAST_MEMORY * self.size:
            return ""
        return (
            f"memory is nearly used up: {format_size(self.available)} of"
            f" {format_size(self.size)} are available"
        )


def shortages(disks: Iterable[Disk], memory: Memory | None) -> Iterator[Finding]:
    """Disks and memory that are nearly used up."""
    for disk in disks:
        if disk.trouble:
            yield Finding(disk.trouble, DISK, key=f"disk {disk.mount}")
    if memory and memory.trouble:
        yield Finding(memory.trouble, MEMORY)


def disk_warning(disk: Disk, text: str) -> Finding:
    """The warning about a disk that is filling up."""
    return Finding(text, DISK, key=f"disk {disk.mount} filling", severity=WARNING)


@dataclass
class Filling:
    """How fast disks fill, by what was free within the last hour."""

    _free: dict[Hashable, deque[tuple[float, int]]] = field(default_factory=dict)
    _soon: set[Hashable] = field(default_factory=set)

    def full_in(self, key: Hashable, disk: Disk, now: float) -> float | None:
        """Seconds until the disk is full, if that is soon. `key` stands for the disk.

        Call it once for each reading.
        """
        known = self._free.setdefault(key, deque())
        known.append((now, disk.free))
        while now - known[0][0] > GROWTH_WINDOW:
            known.popleft()
        left = _until_full(known)
        limit = FULL_LATER if key in self._soon else FULL_SOON
        if left is not None and left < limit and disk.free < MUCH_ROOM * disk.size:
            self._soon.add(key)
            return left
        self._soon.discard(key)
        return None

    def warnings(self, key: Hashable, disk: Disk, now: float) -> Iterator[Finding]:
        """The `disk_warnings` after another reading."""
        return disk_warnings(disk, self.full_in(key, disk, now))


def disk_warnings(disk: Disk, full_in: float | None) -> Iterator[Finding]:
    """A warning if the disk is nearly full, or will be in so many seconds."""
    if full_in is not None:
        free = f"{format_size(disk.free)} of {format_size(disk.size)}"
        text = f"the disk at {disk.mount} is full in about {rough_span(full_in)}: {free} are free"
        yield disk_warning(disk, text)
    elif disk.filling:
        yield disk_warning(disk, disk.filling)


def _until_full(known: Sequence[tuple[float, int]]) -> float | None:
    """Seconds until the space is used up, if it goes on like this; None if it does not."""
    (first, before), (last, now) = known[0], known[-1]
    if last - first < LEAST_GROWTH or now >= before:
        return None
    return now * (last - first) / (before - now)


def etcd_space(metrics: str) -> tuple[float, float]:
    """An etcd member's size and quota in bytes, from its page of metrics."""
    sizes = dict(re.findall(r"^(etcd_\w+_bytes) (\S+)$", metrics, re.MULTILINE))
    used = float(sizes.get("etcd_mvcc_db_total_size_in_bytes", 0))
    return used, float(sizes.get("etcd_server_quota_backend_bytes", 0))


def etcd_space_findings(used: float, quota: float, file: object) -> list[Finding]:
    if not quota or used <= ETCD_SHARE * quota:
        return []
    text = f"etcd uses {format_size(used)} of {format_size(quota)}, beyond which it takes no writes"
    hint = f"run `pgstead etcd defrag {file}`"
    return [Finding(text, "etcd_space", hint, key="space", severity=WARNING)]


def holders_problem(address: str, holders: Sequence[str]) -> list[Finding]:
    """The problem of a virtual address that has not exactly one holder."""
    text, hint = "nobody holds it, so clients cannot connect to it", ""
    if holders:
        text = f"{' and '.join(holders)} hold it at once, so connections break"
        hint = "check that no firewall blocks VRRP (IP protocol 112) between the load balancers"
    key = f"virtual IP {address}"
    return [] if len(holders) == 1 else [Finding(f"{key}: {text}", "virtual_ip", hint, key=key)]


def is_subscribers(name: str) -> bool:
    """Whether a logical slot is neither pgstead's own nor that of a table's first copy."""
    return not (name.startswith("pgstead_") or copied_table(name))


def copied_table(slot: str) -> str:
    """The table's oid on the subscriber, if the slot is that of its first copy."""
    match = re.fullmatch(r"pg_\d+_sync_(\d+)_\d+", slot)
    return match[1] if match else ""


def slot_findings(
    machine: str, slots: Iterable[Mapping[str, Any]], free: int | None
) -> Iterator[Finding]:
    """Of a primary's slots, by `SLOTS_QUERY`; `free` are the bytes left on its fullest disk.

    A subscriber that is connected may be catching up. It counts once its slot has taken half of
    the room that there was, or most of what max_slot_wal_keep_size allows.
    """
    for slot in slots:
        name, kept, safe = slot["name"], slot["kept"] or 0, slot["safe"]
        key, own = f"slot {name}", not is_subscribers(name)
        if slot["lost"]:
            if slot["logical"] and not own:
                yield Finding(invalid_words(name), "slot", key=key).on(machine)
            elif not (own or slot["active"]):
                text = f"replication slot {name} has lost its WAL"
                hint = "rebuild its standby, or drop it"
                yield Finding(text, "slot", hint, key=key, severity=NOTICE).on(machine)
            continue
        fills = free is not None and kept >= max(free, 8 * WAL_FILE)
        ends = safe is not None and kept >= max(3 * safe, 2 * WAL_FILE)
        if fills or ends or kept >= UNREAD:
            how = f" ({how_to_drop(name)})" if slot["logical"] and not own else ""
            text = (
                f"replication slot {name} is {'behind' if slot['active'] else 'inactive'}, and"
                f" {format_size(kept)} of WAL are kept for it"
                + (f", and it is lost after {format_size(max(safe, 0))} more" if ends else "")
            )
            hint = f"see to its {'subscriber' if slot['logical'] else 'standby'}, or drop it{how}"
            severity = NOTICE if slot["active"] and not (fills or ends) else PROBLEM
            yield Finding(text, "slot", hint, key=key, severity=severity).on(machine)


def uncopied_slots(names: Iterable[str], file: object) -> Iterator[Finding]:
    """Warnings about subscribers' slots that only the leader has."""
    for name in sorted(names):
        text = f"replication slot {name} is on no standby, so a failover would lose it"
        hint = f"`pgstead up {file}` copies it"
        yield Finding(text, "slot", hint, key=f"slot {name}", severity=WARNING)


def how_to_drop(name: str) -> str:
    """Words for a message."""
    return f"`{name}: {{drop: true}}` in `slots` removes it"


def lost_words(name: str, reason: str) -> str:
    """What `status` says of a slot until the user has seen to its subscriber."""
    return (
        f"replication slot {name} was lost in {reason}, so its subscriber has missed changes: copy"
        " its data again with a new slot of that name, and run `pgstead up`; or"
        f" {how_to_drop(name)}"
    )


def lost_slot(cluster: str, name: str, reason: str) -> Finding:
    return Finding(lost_words(name, reason), "slot", key=f"slot {name}", cluster=cluster)


def invalid_words(name: str) -> str:
    """What `status` says of a slot whose WAL is gone."""
    return (
        f"replication slot {name} is invalid, so its subscriber has missed changes:"
        f" {how_to_drop(name)}; then copy the subscriber's data again"
    )


def rollback_ended(answers: Mapping[str, Mapping[str, Any]], now: float) -> str:
    """Why a rollback is over for good, by each machine's answer to `look`; empty if it is not."""
    way = next((one["way"] for one in answers.values() if one), None)
    if way is None:
        return ""
    source, follower = answers.get(way["source"], {}), answers.get(way["follower"], {})
    if source.get("ended") or now > way.get("until", 0):
        return str(source.get("ended") or "its time is over")
    for name, digest in source.get("large", {}).items():
        if digest and follower.get("large", {}).get(name, "") not in ("", digest):
            return f"large objects of database {name} were changed"
    return ""


def rollback_problem(old: str, why: str, cluster: str = "") -> Finding:
    """The problem that a rollback to that version is no longer possible."""
    text = f"rollback to PostgreSQL {old} is no longer possible: {why}"
    hint = "`pgstead upgrade --finish` cleans up"
    return Finding(text, "rollback", hint, key="way back", cluster=cluster)
