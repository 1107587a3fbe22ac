"""Which server gets its newer version next. Pure.

One at a time, and only while all others serve. What serves others comes last: etcd's leader after
its followers, and PostgreSQL's leader at the very end, after a switchover.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass
from enum import IntEnum, StrEnum


class Kind(IntEnum):
    """What a machine is, in the order of upgrades."""

    LOAD_BALANCER = 0
    ETCD = 1
    POSTGRESQL = 2


@dataclass(frozen=True, slots=True)
class Server:
    """A machine's server as it is now; `behind`: an upgrade brings in a newer version."""

    machine: str
    kind: Kind
    behind: bool
    serving: bool
    leader: bool = False


class Do(StrEnum):
    """The next thing to do."""

    UPGRADE = "upgrade"
    DONE = "done"
    WAIT = "wait"


@dataclass(frozen=True, slots=True)
class Next:
    """What to do next, with which machine, and why."""

    do: Do
    reason: str = ""
    machine: str = ""


def following(servers: Collection[Server]) -> Next:
    """The next step until no server is behind.

    One that does not serve goes first if it is behind: the newer version may be what it needs, and
    it interrupts nothing. Otherwise it has to come back before another one is touched.
    """
    behind = [one for one in servers if one.behind]
    if not behind:
        return Next(Do.DONE)
    down = [one for one in servers if not one.serving]
    if lost := [one.machine for one in down if not one.behind]:
        return Next(Do.WAIT, f"not serving: {', '.join(sorted(lost))}")
    chosen = min(down or behind, key=lambda one: (one.kind, one.leader, one.machine))
    return Next(Do.UPGRADE, machine=chosen.machine)
