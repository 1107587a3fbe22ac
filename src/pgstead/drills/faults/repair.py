"""How each kind of damage is repaired: plain data, so that it can be noted beforehand.

A repair does no harm if there is nothing to repair, and can be repeated at any point.
"""

from __future__ import annotations

import signal
from collections.abc import Mapping
from dataclasses import asdict, dataclass
from typing import Annotated, Any, ClassVar, Protocol, cast

from pydantic import AfterValidator

from pgstead import agent
from pgstead.engine.state.records import decode
from pgstead.errors import PgsteadError
from pgstead.machine import path
from pgstead.parallel import side_by_side
from pgstead.platforms.base import Platform
from pgstead.platforms.faults import BreaksHosts


class Undo(Protocol):
    """Repairs one thing."""

    kind: ClassVar[str]
    outlives: ClassVar[bool]
    """Whether the damage would outlive its machines, or keep them from stopping."""

    @property
    def words(self) -> str:
        """The damage, in words."""

    def undo(self, platform: Platform) -> None:
        """Repair it. Raises `PgsteadError`."""


@dataclass(frozen=True, slots=True)
class Start:
    """Start machines, layer by layer; those of a layer in parallel."""

    kind: ClassVar[str] = "start"
    outlives: ClassVar[bool] = False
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
class Thaw:
    """Unfreeze a machine, or start it if somebody has powered it off since."""

    kind: ClassVar[str] = "thaw"
    outlives: ClassVar[bool] = True
    machine: str

    @property
    def words(self) -> str:
        return f"{self.machine} was frozen"

    def undo(self, platform: Platform) -> None:
        platform.breaking().thaw(self.machine)
        if not platform.power(self.machine).on:
            platform.start(self.machine)


@dataclass(frozen=True, slots=True)
class Continue:
    """Unfreeze a machine's processes of that name."""

    kind: ClassVar[str] = "continue"
    outlives: ClassVar[bool] = True
    machine: str
    program: str

    @property
    def words(self) -> str:
        return f"{self.program} on {self.machine} was frozen"

    def undo(self, platform: Platform) -> None:
        """Send SIGCONT, which running processes ignore."""
        breaking = platform.breaking()
        found = [one for one in breaking.processes(self.machine) if one.name == self.program]
        if found:
            breaking.signal(self.machine, [one.identity for one in found], signal.SIGCONT)


@dataclass(frozen=True, slots=True)
class Mend:
    """Stop dropping a machine's packets."""

    kind: ClassVar[str] = "mend"
    outlives: ClassVar[bool] = True
    machine: str

    @property
    def words(self) -> str:
        return f"{self.machine} was cut off"

    def undo(self, platform: Platform) -> None:
        """Remove the filter."""
        platform.breaking().mend(self.machine)


@dataclass(frozen=True, slots=True)
class RestoreHost:
    """Bring back the machines of a host that was dead, unplugged or frozen."""

    kind: ClassVar[str] = "restore-host"
    outlives: ClassVar[bool] = True
    machines: tuple[str, ...]

    @property
    def words(self) -> str:
        return f"the host of {', '.join(self.machines)} was cut off or stopped"

    def undo(self, platform: Platform) -> None:
        """Remove the filter, and let everything run."""
        cast("BreaksHosts", platform.breaking()).restore_host(self.machines)


@dataclass(frozen=True, slots=True)
class SetClock:
    """Correct a machine's clock."""

    kind: ClassVar[str] = "set-clock"
    outlives: ClassVar[bool] = False
    machine: str

    @property
    def words(self) -> str:
        return f"the clock of {self.machine} was wrong"

    def undo(self, platform: Platform) -> None:
        """Set it to the time of this computer."""
        platform.breaking().set_clock(self.machine)


@dataclass(frozen=True, slots=True)
class Remove:
    """Remove a file that a drill created on a machine."""

    kind: ClassVar[str] = "remove"
    outlives: ClassVar[bool] = False
    machine: str
    path: str

    @property
    def words(self) -> str:
        return f"{self.path} filled a disk of {self.machine}"

    def undo(self, platform: Platform) -> None:
        done = platform.reach(self.machine).run(["rm", "-f", "--", self.path])
        done.check(f"{self.machine}: cannot remove {self.path}")


@dataclass(frozen=True, slots=True)
class ReleaseDisk:
    """End the hang of a machine's disk."""

    kind: ClassVar[str] = "release-disk"
    outlives: ClassVar[bool] = True
    machine: str

    @property
    def words(self) -> str:
        return f"the disk of {self.machine} was made to hang"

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
    return {"kind": undo.kind, **asdict(undo)}  # type: ignore[call-overload]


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
