"""Observe virtual machines: what is the same wherever they run."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from typing import ClassVar

from pgstead.engine.resource import Observed, Present, Recorded, Resource, Unknown, Value
from pgstead.platforms.base import Digest
from pgstead.platforms.guests import inside
from pgstead.platforms.guests.attributes import DISKS, OS_DISK, SOFTWARE, is_inside
from pgstead.platforms.guests.inside import GIB, Given
from pgstead.platforms.software import STOPPED, wanted_machine
from pgstead.reach.base import Reach

WORKERS = 8

Values = dict[str, Value | Unknown]


def observe_each(
    observe: Callable[[Resource | Recorded], Observed], targets: Mapping[str, Resource | Recorded]
) -> dict[str, Observed]:
    """Every machine; several at a time, since most of the time is spent waiting for answers."""
    with ThreadPoolExecutor(WORKERS, thread_name_prefix="observe") as pool:
        return dict(zip(targets, pool.map(observe, targets.values()), strict=True))


class GuestLook(ABC):
    """A look at one machine that exists; `known` is its record."""

    no_access: ClassVar[str]
    """The setting with which pgstead has no way into machines."""

    def __init__(self, target: Resource | Recorded, known: Recorded | None, *, is_on: bool) -> None:
        self.target, self.known, self.is_on = target, known, is_on
        self.machine = wanted_machine(target)
        self.wanted = dict(target.values)
        self.notes: list[str] = []
        self.given: dict[str, Given] = {}

    def present(self, digest: Digest) -> Present:
        values = {**self._outside(), **self._disks(), **self._inside(digest)}
        if self.is_on and SOFTWARE in self.wanted:
            self.notes.append(
                f"cannot be checked ({self.no_access}): whether its services run, and whether its"
                " files were changed, is unknown"
            )
        return Present(values, tuple(self.notes))

    @abstractmethod
    def _outside(self) -> Values:
        """What its host or cloud says of it, except for disks."""

    @abstractmethod
    def _disk(self, key: str) -> Value | Unknown:
        """The size of that disk, by way of `_disk_size`; None if it is missing."""

    @abstractmethod
    def _reach(self) -> Reach | None:
        """The way into it, if there is one."""

    def _disks(self) -> Values:
        sizes = {key: self._disk(key) for key in DISKS if key in self.wanted}
        return {key: size for key, size in sizes.items() if size is not None}

    def _disk_size(self, key: str, size: int) -> int:
        """So many bytes in GiB, rounded up; a disk that is larger than wanted is only noted."""
        data_disk = self.machine.guest.data_disk if self.machine else None
        if mount := "/" if key == OS_DISK else data_disk and data_disk.mount:
            self.given[key] = Given(mount, size)
        gib, wanted = -(-size // GIB), self.wanted[key]
        recorded = self.known.values.get(key) if self.known else None
        if isinstance(wanted, int) and gib > wanted and recorded in (None, wanted):
            use = DISKS[key]
            self.notes.append(f"its {use} disk has {gib} GiB, more than {wanted}: it is not shrunk")
            return wanted
        return gib

    def _inside(self, digest: Digest) -> Values:
        """The services of a machine that is off are stopped, and all else in it is unknown."""
        keys = [key for key in self.wanted if is_inside(key)]
        if not keys or not self.is_on:
            off = Unknown("the machine is off")
            return {key: STOPPED if key.startswith("running:") else off for key in keys}
        if (reach := self._reach()) is None:
            reason = f"pgstead has no access to the machine ({self.no_access})"
            return dict.fromkeys(keys, Unknown(reason))
        gone = inside.unwanted(self.target, self.known)
        seen = inside.observed(reach, self.target, [*keys, *gone], digest, self.given)
        self.notes += seen.notes
        return dict(seen.values)
