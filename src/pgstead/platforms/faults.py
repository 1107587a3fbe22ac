"""The protocol for breaking machines on purpose, and for repairing them."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from enum import Enum
from typing import Protocol, runtime_checkable

from pgstead.errors import Refused


class Breakage(Enum):
    """Kinds of faults that a platform may or may not be able to cause."""

    SIGNAL = "signal"
    FREEZE = "freeze"
    CUT = "cut"
    CLOCK = "clock"
    SEVERAL_CUTS = "several-cuts"


@dataclass(frozen=True, slots=True)
class Process:
    """A process of a machine; `identity` differs from any later one's with the same `pid`."""

    pid: int
    parent: int
    name: str
    identity: str


@dataclass(frozen=True, slots=True)
class Cut:
    """Packets to lose between `machine`, at `address`, and its `peers` (name -> address).

    `sent`: those that the machine sends to them; `received`: those that they send to it. It
    does not matter who opened the connection. The other fields narrow that down, unless they are
    0: to one TCP `port`, to packets `larger_than` so many bytes, and to those that come
    `beyond_rate` bytes per second. Without a `port`, `among` may name all ports that count.
    """

    machine: str
    address: str
    peers: Mapping[str, str]
    sent: bool = True
    received: bool = True
    port: int = 0
    larger_than: int = 0
    beyond_rate: int = 0
    among: tuple[int, ...] = ()

    def conditions(self) -> list[str]:
        """For nftables: a packet is lost if it meets one. Each is empty, or ends with a space."""
        chosen = self.port or (self.among and f"{{ {', '.join(map(str, self.among))} }}")
        ports = [f"tcp {end} {chosen} " for end in ("sport", "dport")] if chosen else [""]
        size = f"meta length > {self.larger_than} " if self.larger_than else ""
        rate = f"limit rate over {self.beyond_rate} bytes/second " if self.beyond_rate else ""
        return [port + size + rate for port in ports]


class Breaking(Protocol):
    """Breaks machines. Another process can repair them, knowing only their names.

    All methods raise `PlatformError`, and `Refused` where `cannot` gives a reason.
    """

    def cannot(self, what: Breakage, machine: str) -> str | None:
        """Why that cannot be done to a machine here, in words; None if it can."""

    def processes(self, machine: str) -> tuple[Process, ...]:
        """The machine's processes, the oldest first."""

    def signal(self, machine: str, identities: Collection[str], number: int) -> None:
        """Send a signal to exactly those processes; one that is gone is no error."""

    def freeze(self, machine: str, boot: str) -> None:
        """Suspend everything of that boot; its memory and connections stay.

        Raises `Refused` if the machine has been restarted since.
        """

    def thaw(self, machine: str) -> None:
        """Resume it; one that is not suspended, or is off, is left as it is."""

    def cut(self, cut: Cut) -> None:
        """Lose those packets from now on, on old and new connections."""

    def mend(self, machine: str) -> None:
        """Lose no more packets of that machine; one that was not cut is left as it is."""

    def step_clock(self, machine: str, seconds: float) -> None:
        """Move the machine's clock forward by that many seconds, or back if negative."""

    def set_clock(self, machine: str) -> None:
        """Set the machine's clock to this machine's time."""


class HostFault(Enum):
    """What can happen to a host."""

    DEAD = "dead"
    UNPLUGGED = "unplugged"
    FROZEN = "frozen"
    POSTGRES_FROZEN = "postgres-frozen"


@runtime_checkable
class BreaksHosts(Protocol):
    """A `Breaking` for machines that share hosts. A host's ssh and other software stay usable."""

    def break_host(
        self,
        how: HostFault,
        machines: Sequence[str],
        ports: Collection[int],
        virtual_ip: str | None,
    ) -> float:
        """Break all `machines` of one host; gives the host's time, in seconds since 1970.

        A host that is dead or unplugged loses all packets of these TCP `ports`, and `virtual_ip`.
        """

    def restore_host(self, machines: Sequence[str]) -> None:
        """Let their packets pass, and their processes go on or start."""


@dataclass(frozen=True, slots=True)
class Unbreakable:
    """Implements `Breaking` for a platform that can break nothing, for that `reason`."""

    reason: str

    def cannot(self, what: Breakage, machine: str) -> str | None:
        """Always the same reason."""
        del what, machine
        return self.reason

    def processes(self, machine: str) -> tuple[Process, ...]:
        """None that could be told of."""
        del machine
        return ()

    def signal(self, machine: str, identities: Collection[str], number: int) -> None:
        del identities, number
        self._refuse(machine)

    def freeze(self, machine: str, boot: str) -> None:
        del boot
        self._refuse(machine)

    def thaw(self, machine: str) -> None:
        """Nothing stands still."""

    def cut(self, cut: Cut) -> None:
        self._refuse(cut.machine)

    def mend(self, machine: str) -> None:
        """Nothing was cut."""

    def step_clock(self, machine: str, seconds: float) -> None:
        del seconds
        self._refuse(machine)

    def set_clock(self, machine: str) -> None:
        """Nothing was set."""

    def _refuse(self, machine: str) -> None:
        raise Refused(f"{machine} cannot be broken: {self.reason}")
