"""The faults that a drill can inject: a file per kind.

`selection` picks machines and says why a fault is not possible; `damage` does the damage, `repair`
undoes it, and `notes` keeps on disk what has to be repaired, in case the drill is killed. `members`
aims faults at any member. How machines are broken is up to the platform (`platforms.faults`).
"""

from __future__ import annotations

from collections.abc import Mapping
from types import MappingProxyType

from pgstead.drills.fault import Fault
from pgstead.drills.faults import (
    backup,
    clock,
    cut,
    disk,
    etcd,
    freeze,
    hosts,
    load,
    machines,
    planned,
    processes,
)

_EVERY: tuple[Fault, ...] = (
    *processes.FAULTS,
    *machines.FAULTS,
    *hosts.FAULTS,
    *freeze.FAULTS,
    *load.FAULTS,
    *planned.FAULTS,
    *backup.FAULTS,
    *etcd.FAULTS,
    *cut.FAULTS,
    *disk.FAULTS,
    *clock.FAULTS,
)

ALL: Mapping[str, Fault] = MappingProxyType({fault.name: fault for fault in _EVERY})
"""Every fault by its name."""

FREEZING = frozenset(("leader-frozen", "bulk-load-frozen"))
"""The faults that freeze the leader's whole host, where machines share hosts."""
