"""Alerts on limits: disk and etcd space, and WAL kept for inactive slots.

None of it needs a login: etcd shows its metrics to those with a certificate, and PostgreSQL's
numbers are read on its own machine.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Hashable, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial

from pgstead.clients.http import Https
from pgstead.clusters.condition import Disk, Problem, in_time, in_words
from pgstead.clusters.groups import group
from pgstead.clusters.patroni.slots import invalid_words, is_subscribers
from pgstead.clusters.postgres.problems import UNREAD
from pgstead.errors import PgsteadError
from pgstead.machine import Machine
from pgstead.membership import EtcdMember
from pgstead.modules.metrics import numbers_command
from pgstead.monitoring.pages import samples
from pgstead.platforms.base import Platform

SECONDS = 10.0
"""For all machines together; one that has not answered by then is left out."""

HOUR, DAY = 3600.0, 86400.0

WINDOW, LEAST = HOUR, 600.0
"""Seconds over which the growth of a disk's data is measured, and after which it counts."""

SOON, CALM = DAY, 2 * DAY
"""A disk that is full within this many seconds is told of, until it takes longer than the other."""

ROOM = 0.4
"""With a larger share free, a disk is not told of: a load that goes on for an hour ends mostly."""

ETCD_SHARE = 0.8
"""How much of its quota etcd may use."""


@dataclass(slots=True)
class Filling:
    """How fast disks fill, by what was free within the last hour."""

    _free: dict[Hashable, deque[tuple[float, int]]] = field(default_factory=dict)
    _soon: set[Hashable] = field(default_factory=set)

    def warnings(self, key: Hashable, disk: Disk, now: float) -> Iterator[str]:
        """A warning if the disk is nearly full, or will be soon, in words.

        `key` stands for the disk. Call it once for each look.
        """
        known = self._free.setdefault(key, deque())
        known.append((now, disk.free))
        while now - known[0][0] > WINDOW:
            known.popleft()
        left = _left(known)
        limit = CALM if key in self._soon else SOON
        if left is not None and left < limit and disk.free < ROOM * disk.size:
            self._soon.add(key)
            free = f"{in_words(disk.free)} of {in_words(disk.size)}"
            words = f"the disk at {disk.mount} is full in about {_span(left)}: {free} are free"
            yield Problem(words, f"disk {disk.mount} filling")
            return
        self._soon.discard(key)
        if disk.filling:
            yield Problem(disk.filling, f"disk {disk.mount} filling")


def _left(known: Sequence[tuple[float, int]]) -> float | None:
    """Seconds until the space is used up, if it goes on like this; None if it does not."""
    (first, before), (last, now) = known[0], known[-1]
    if last - first < LEAST or now >= before:
        return None
    return now * (last - first) / (before - now)


def _span(seconds: float) -> str:
    """About how long, in words."""
    units = ((DAY, "day"), (HOUR, "hour"), (60.0, "minute"))
    size, name = next((one for one in units if seconds >= one[0]), units[-1])
    count = max(round(seconds / size), 1)
    return f"{count} {name}{'' if count == 1 else 's'}"


def running_out(
    platform: Platform, machines: Sequence[Machine], leader: str | None, file: object
) -> tuple[str, ...]:
    """Problems with etcd's space and slots. `leader` is PostgreSQL's machine."""
    asked: dict[str, Callable[[], list[str]]] = {}
    for one in machines:
        if isinstance(one.membership, EtcdMember):
            asked[f"{one.name} space"] = partial(_etcd_space, one.name, one.membership, file)
        if one.name == leader:
            asked[f"{one.name} slots"] = partial(_slots, platform, one.name)
            asked[f"{one.name} copies"] = partial(_uncopied, platform, one.name, machines, file)
    answers = in_time(asked, SECONDS)
    return tuple(problem for name in asked for problem in answers.get(name, ()))


def _etcd_space(name: str, member: EtcdMember, file: object) -> list[str]:
    with suppress(PgsteadError):
        answer = Https(member.address, member.client_port, member.operator).ask("GET", "/metrics")
        found = {one.name: one.value for one in samples(answer.text)}
        used = found.get("etcd_mvcc_db_total_size_in_bytes", 0.0)
        quota = found.get("etcd_server_quota_backend_bytes", 0.0)
        if quota and used > ETCD_SHARE * quota:
            words = (
                f"{name}: etcd uses {in_words(used)} of {in_words(quota)}, beyond which it takes no"
                f" writes; run `pgstead etcd defrag {file}`"
            )
            return [Problem(words, f"{name} space")]
    return []


def _numbers(platform: Platform, machine: str) -> str:
    """PostgreSQL's metrics; none from an unreachable machine."""
    with suppress(PgsteadError):
        return platform.reach(machine).run(numbers_command(), timeout=SECONDS).stdout
    return ""


def _slots(platform: Platform, leader: str) -> list[str]:
    return list(unread(_numbers(platform, leader), leader))


def _uncopied(
    platform: Platform, leader: str, machines: Iterable[Machine], file: object
) -> list[str]:
    """Subscribers' slots that only the leader has."""

    def logical(machine: str) -> set[str]:
        found = (one.labels for one in samples(_numbers(platform, machine)))
        return {one["slot_name"] for one in found if one.get("slot_type") == "logical"}

    scopes = group(machines).patroni.values()
    standbys = next(one.members.keys() - {leader} for one in scopes if leader in one.members)
    names = set(filter(is_subscribers, logical(leader) if standbys else ()))
    for standby in standbys:
        if names:
            names -= logical(standby)
    words = f"is on no standby, so a failover would lose it; `pgstead up {file}` copies it"
    return [Problem(f"replication slot {one} {words}", f"slot {one}") for one in sorted(names)]


def unread(page: str, leader: str) -> Iterator[str]:
    """Slots that nobody reads, and for which the leader keeps much WAL or none, by its numbers."""
    found = [one for one in samples(page) if one.name.startswith("pg_replication_slots_")]
    read = {one.labels["slot_name"] for one in found if one.name.endswith("_active") and one.value}
    keeping = {one.labels["slot_name"] for one in found if one.name.endswith("_pg_wal_lsn_diff")}
    for one in found:
        slot = one.labels["slot_name"]
        # PostgreSQL takes the position from a slot that it invalidates.
        if one.labels.get("slot_type") == "logical" and slot not in keeping | read:
            yield Problem(f"{leader}: {invalid_words(slot)}", f"{leader} slot {slot}")
        if one.name.endswith("_pg_wal_lsn_diff") and one.value >= UNREAD and slot not in read:
            words = (
                f"{leader}: replication slot {slot} is inactive, and {in_words(one.value)} of WAL"
                " are kept for it: connect its subscriber, or drop it"
            )
            yield Problem(words, f"{leader} slot {slot}")
