"""How each kind of damage is repaired: plain data, so that it can be noted beforehand.

A repair does no harm if there is nothing to repair, and can be repeated at any point.
"""

from __future__ import annotations

import signal
from abc import ABC, abstractmethod
from collections.abc import Mapping
from dataclasses import asdict, dataclass
from typing import Annotated, Any, ClassVar, cast

from pydantic import AfterValidator

from pgstead import agent
from pgstead.engine.state.records import decode
from pgstead.errors import PgsteadError
from pgstead.machine import path
from pgstead.parallel import side_by_side
from pgstead.platforms.base import Platform
from pgstead.platforms.faults import BreaksHosts


@dataclass(frozen=True, slots=True)
class Undo(ABC):
    """Repairs one thing."""

    kind: ClassVar[str]
    outlives: ClassVar[bool]
    """Whether the damage would outlive its machines, or keep them from stopping."""
    damage: ClassVar[str]
    """The template for `words`, with the names of fields."""

    @property
    def words(self) -> str:
        """The damage, in words."""
        return self.damage.format(**asdict(self))

    @abstractmethod
    def undo(self, platform: Platform) -> None:
        """Repair it. Raises `PgsteadError`."""


@dataclass(frozen=True, slots=True)
class Start(Undo):
    """Start machines, layer by layer; those of a layer in parallel."""

    kind = "start"
    outlives = False
    layers: tuple[tuple[str, ...], ...]

    @property
    def words(self) -> str:
        return f"{', '.join(name for layer in self.layers for name in layer)} had no power"

    def undo(self, platform: Platform) -> None:
        """Start all, even if one of them does not come up."""
        failed = [error for layer in self.layers for error in _started(platform, layer)]
        if failed:
            raise failed[0]


@dataclass(frozen=True, slots=True)
class Thaw(Undo):
    """Unfreeze a machine, or start it if somebody has powered it off since."""

    kind = "thaw"
    outlives = True
    damage = "{machine} was frozen"
    machine: str

    def undo(self, platform: Platform) -> None:
        platform.breaking().thaw(self.machine)
        if not platform.power(self.machine).on:
            platform.start(self.machine)


@dataclass(frozen=True, slots=True)
class Continue(Undo):
    """Unfreeze a machine's processes of that name."""

    kind = "continue"
    outlives = True
    damage = "{program} on {machine} was frozen"
    machine: str
    program: str

    def undo(self, platform: Platform) -> None:
        """Send SIGCONT, which running processes ignore."""
        breaking = platform.breaking()
        found = [one for one in breaking.processes(self.machine) if one.name == self.program]
        if found:
            breaking.signal(self.machine, [one.identity for one in found], signal.SIGCONT)


@dataclass(frozen=True, slots=True)
class Mend(Undo):
    """Stop dropping a machine's packets."""

    kind = "mend"
    outlives = True
    damage = "{machine} was cut off"
    machine: str

    def undo(self, platform: Platform) -> None:
        """Remove the filter."""
        platform.breaking().mend(self.machine)


@dataclass(frozen=True, slots=True)
class RestoreHost(Undo):
    """Bring back the machines of a host that was dead, unplugged or frozen."""

    kind = "restore-host"
    outlives = True
    machines: tuple[str, ...]

    @property
    def words(self) -> str:
        return f"the host of {', '.join(self.machines)} was cut off or stopped"

    def undo(self, platform: Platform) -> None:
        """Remove the filter, and let everything run."""
        cast("BreaksHosts", platform.breaking()).restore_host(self.machines)


@dataclass(frozen=True, slots=True)
class SetClock(Undo):
    """Correct a machine's clock."""

    kind = "set-clock"
    outlives = False
    damage = "the clock of {machine} was wrong"
    machine: str

    def undo(self, platform: Platform) -> None:
        """Set it to the time of this computer."""
        platform.breaking().set_clock(self.machine)


@dataclass(frozen=True, slots=True)
class Remove(Undo):
    """Remove a file that a drill created on a machine."""

    kind = "remove"
    outlives = False
    damage = "{path} filled a disk of {machine}"
    machine: str
    path: str

    def undo(self, platform: Platform) -> None:
        done = platform.reach(self.machine).run(["rm", "-f", "--", self.path])
        done.check(f"{self.machine}: cannot remove {self.path}")


@dataclass(frozen=True, slots=True)
class ReleaseDisk(Undo):
    """End the hang of a machine's disk."""

    kind = "release-disk"
    outlives = True
    damage = "the disk of {machine} was made to hang"
    machine: str

    def undo(self, platform: Platform) -> None:
        """End the program that holds up the servers."""
        hanging_disk(platform, self.machine, "release")


def hanging_disk(platform: Platform, machine: str, verb: str, *arguments: str) -> None:
    """Run `agent/drills/hanging_disk.py` on a machine. Raises `PlatformError`."""
    argv = agent.command("drills/hanging_disk.py", verb, path("/run/drill-disk"), *arguments)
    platform.reach(machine).run(argv).check(machine)


KINDS: Mapping[str, type[Undo]] = {
    one.kind: one
    for one in (Start, Thaw, Continue, Mend, RestoreHost, SetClock, Remove, ReleaseDisk)
}


def to_words(undo: Undo) -> dict[str, Any]:
    """The repair as JSON values, for `from_words`."""
    return {"kind": undo.kind, **asdict(undo)}


def from_words(words: Mapping[str, Any]) -> Undo:
    """The inverse of `to_words`. Raises `ValueError` for anything else."""
    fields = dict(words)
    if (kind := KINDS.get(str(fields.pop("kind", None)))) is None:
        raise ValueError("this kind of repair is unknown")
    undo: Undo = decode(kind, fields)
    return undo


def _checked(words: dict[str, Any]) -> dict[str, Any]:
    return to_words(from_words(words))


Repairs = list[Annotated[dict[str, Any], AfterValidator(_checked)]]
"""What the journal keeps of a drill, as `to_words` gives it."""


def _started(platform: Platform, machines: tuple[str, ...]) -> list[PgsteadError]:
    """Start those machines in parallel; gives the errors."""

    def start(machine: str) -> PgsteadError | None:
        try:
            platform.start(machine)
        except PgsteadError as error:
            return error
        return None

    return [error for error in side_by_side(start, machines) if error]
