"""The steps of a sentinel. It is safe to stop after any of them."""

from __future__ import annotations

from dataclasses import dataclass

from pgstead.agent.failover.cluster import LeaderKey


@dataclass(frozen=True, slots=True)
class KeepWatching:
    """Do nothing, for this reason. With `closely`, look again at once and ask every member."""

    reason: str
    closely: bool = False


@dataclass(frozen=True, slots=True)
class Note:
    """Note in etcd that this boot of the machine is about to be fenced.

    If the sentinel dies afterwards, the next one knows that it has to start the machine again. If
    the leader turns out to be alive, the note is removed.
    """

    machine: str
    boot: str


@dataclass(frozen=True, slots=True)
class PowerOff:
    """Power off this boot of the machine, and verify that it is off."""

    machine: str
    boot: str


@dataclass(frozen=True, slots=True)
class SwitchHostOff:
    """Take the power of the machine's silent host away, with everything on it, and verify that."""

    machine: str
    host: str


@dataclass(frozen=True, slots=True)
class TakeKey:
    """Delete the leader's key, since its machine is off; only if the key has not changed."""

    machine: str
    key: LeaderKey


@dataclass(frozen=True, slots=True)
class Nominate:
    """Put the member's name into the free leader key. Its promotion guard then checks it."""

    member: str


@dataclass(frozen=True, slots=True)
class Start:
    """Start a fenced machine again: as a standby, or as the leader if nobody took over."""

    machine: str


@dataclass(frozen=True, slots=True)
class SwitchHostOn:
    """Switch the host of a fenced machine on again; its servers start when it has booted."""

    machine: str
    host: str


@dataclass(frozen=True, slots=True)
class Forget:
    """Remove the note about a machine that is running again, or left the stack.

    Also about one on a `host` that is off, and that only somebody else can switch on.
    """

    machine: str
    host: str = ""


Intervention = Note | PowerOff | SwitchHostOff | TakeKey | Nominate | Start | SwitchHostOn | Forget
Step = KeepWatching | Intervention
