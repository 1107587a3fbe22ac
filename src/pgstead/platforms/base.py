"""The protocol of a platform: it turns machines into things that run."""

from __future__ import annotations

import time
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, ClassVar, Protocol, runtime_checkable

from pgstead.engine.resource import Data, Observed, Recorded, Resource, Steps
from pgstead.machine import Capacity, Machine, OnChange
from pgstead.modules.base import Facts
from pgstead.platforms.faults import Breaking
from pgstead.platforms.finding import Finding
from pgstead.reach.base import Reach

Digest = Callable[[str], str]
"""A keyed digest of secret content (`engine.secrets.materials`)."""


KEPT = ".kept-"
"""Between the name of a data folder and the time stamp of an old copy kept beside it."""


def stamp() -> str:
    """The time now, in UTC, for the name of data that is kept."""
    return time.strftime("%Y%m%dT%H%M%S", time.gmtime())


@dataclass(frozen=True, slots=True)
class SilentHost:
    """A host that does not answer, and that can only be switched off and on as a whole.

    `spared` says why it must not be switched off; it is empty if it may be. `can_start` is whether
    it can be switched on again.
    """

    name: str
    spared: str = ""
    can_start: bool = False


@dataclass(frozen=True, slots=True)
class Power:
    """Whether a machine is on, and which boot of it: `boot` differs after every start.

    With a silent `host`, that is all that is known: whether the host has power. It has no boot.
    """

    on: bool
    boot: str = ""
    host: SilentHost | None = None


@dataclass(frozen=True, slots=True)
class Found:
    """A machine that exists and is marked as part of a stack.

    `stack_id` is the id of that stack; empty on a platform that marks machines with the stack's
    name only. `address` is empty where it is not known. `place` is what the state would have
    recorded of it (`engine.resource.Resource.place`), and `where` says in words where it is.
    `label` is what `HasLabels.set_label` wrote.
    """

    machine: str
    stack_id: str
    address: str = ""
    place: Mapping[str, Any] = field(default_factory=dict)
    holds_data: bool = False
    where: str = ""
    label: str = ""


@runtime_checkable
class IsRemote(Protocol):
    """A platform that other computers use too, and on which a stack's machines exist only once."""

    def found_reachable(self) -> tuple[Found, ...]:
        """As `found`, but only machines with this stack's names, and on hosts that answer."""


@runtime_checkable
class HasLabels(IsRemote, Protocol):
    """A platform that keeps a line of text for each machine, which can be read while it is off."""

    def set_label(self, machine: str, text: str) -> None:
        """Replace a machine's label by at most 255 characters of ASCII."""


@runtime_checkable
class CountsRequests(Protocol):
    """A platform that counts its requests to a remote service."""

    @property
    def requests(self) -> int:
        """How many requests it has sent so far."""


@runtime_checkable
class HasQuotas(Protocol):
    """A platform that limits how much its users may create."""

    def quotas(self) -> tuple[Finding, ...]:
        """Whether there is room for what does not exist yet of the machines of `resources_of`."""


@runtime_checkable
class HasStackFolder(Protocol):
    """A platform whose machines are folders, on this computer or on hosts."""

    @property
    def stack_folder(self) -> str:
        """The folder that holds the stack's machines and their data."""


@runtime_checkable
class KnowsImages(Protocol):
    """A platform that may know the system of a machine before it exists."""

    def image_release(self, machine: Machine) -> str:
        """The release of a complete machine's image, e.g. `debian 13`; empty if it is not known."""


@runtime_checkable
class Measures(Protocol):
    """A platform that knows how large its machines are."""

    def capacity(self, machine: Machine) -> Capacity:
        """What it has, or will have when it is made. Raises `PlatformError` if nobody can tell.

        Settings change before machines do: of one that is to be resized, the smaller size counts.
        """


@runtime_checkable
class ChecksNewMachines(Protocol):
    """A platform that can tell in advance that new machines would not work."""

    def check_new(self, created: Sequence[Resource], changed: Sequence[Resource] = ()) -> list[str]:
        """Warnings about the machines of a plan. Raises `SpecError` if they cannot work."""


@runtime_checkable
class ReservesAddresses(Protocol):
    """A platform on which new machines may have to accept the addresses they are given."""

    def claim(self, machines: Iterable[Machine]) -> Mapping[str, str]:
        """Reserve addresses for new machines where none can be chosen; gives them by machine.

        Reservations are found again by a later run.
        """


@runtime_checkable
class ShowsTexts(Protocol):
    """A platform that can show the texts that machines are created with."""

    def shown(
        self, machines: Iterable[Machine], digest: Digest, *, secrets: bool
    ) -> Mapping[str, Mapping[str, str]]:
        """Per machine, those texts by file name, e.g. `{"db-1": {"domain.xml": "<domain ..."}}`.

        They hold secrets only with `secrets`. Nothing is created, and hosts or clouds are
        hardly asked: what only they know is described in words.
        """


@runtime_checkable
class ReportsPower(Protocol):
    """A platform that reports by itself when machines are switched on or off."""

    def watch(
        self, machines: Collection[str], changed: Callable[[], None]
    ) -> AbstractContextManager[None]:
        """Call `changed` after each such change, from any thread, while the context lasts.

        Events may be missed, for example while a host cannot be reached, so `power` must be
        asked as well.
        """


@runtime_checkable
class HasHosts(Protocol):
    """A platform whose hosts carry several machines, and are rebooted by their administrators."""

    @property
    def hosts(self) -> Collection[str]:
        """Their names."""

    def machines_on(self, host: str) -> tuple[str, ...]:
        """The machines that were made on that host."""

    def boot_of(self, host: str) -> str:
        """Which boot the host is at: it differs after every start. Raises `PlatformError`."""

    def reboot(self, host: str) -> None:
        """Have the host reboot; returns at once."""


@runtime_checkable
class SharesHosts(Protocol):
    """A platform on whose hosts other stacks may run."""

    def stacks_beside_machine(self, machine: str) -> tuple[str, ...]:
        """Those that run on its host now, by name. Raises `PlatformError`."""


@runtime_checkable
class SharesAddresses(Protocol):
    """A platform whose machines have the IP addresses of their hosts."""

    @property
    def addresses(self) -> Collection[str]:
        """Those of all hosts."""

    def host_at(self, address: str) -> str:
        """The name of the host with that address."""


@runtime_checkable
class KnowsDisks(Protocol):
    """A platform that can tell whether a machine's disks are mounted."""

    def missing_disk(self, machine: Machine) -> str:
        """Which disk is not mounted, and what to do; empty if none. Raises `PlatformError`."""


@runtime_checkable
class SwitchesHosts(Protocol):
    """A platform that can switch whole hosts off and on, with everything on them: for sentinels."""

    def power_from_outside(self, machine: str) -> Power:
        """Whether a machine is on; if its host does not answer, whether the host has power."""

    def switch_host_off(self, machine: str) -> None:
        """Take the power of the machine's host away, and verify that it is off.

        Raises `Refused` if the host must not be switched off, or answers again.
        """

    def switch_host_on(self, machine: str) -> None:
        """Switch the machine's host on; returns before it has booted."""


class Platform(Protocol):
    """A kind of place where machines run. All methods raise `PlatformError`."""

    kind: ClassVar[str]
    has_servers: ClassVar[bool]
    """Whether its machines run servers that can be reached, and are not only simulated."""

    def resolve(self) -> Facts:
        """What exists already: server versions and the like. Raises `MissingSoftware`."""

    def allocate(self, machines: Iterable[str], taken: Mapping[str, str]) -> Mapping[str, str]:
        """Free addresses for those machines; `taken` are those already given in the stack."""

    def occupied(self, given: Mapping[str, str]) -> Mapping[str, str]:
        """Which of those machines' addresses others have taken meanwhile, and who, in words."""

    def resources_of(self, machines: Iterable[Machine], digest: Digest) -> tuple[Resource, ...]:
        """The machines as this platform's resources, each at `machine.<name>`."""

    def observe(
        self, targets: Mapping[str, Resource | Recorded], digest: Digest
    ) -> Mapping[str, Observed]:
        """What is there of the machines at those addresses."""

    def found(self) -> tuple[Found, ...]:
        """The existing machines of stacks of this name, whatever their id; only reads.

        Raises `PlatformError` where a host or the cloud does not answer.
        """

    def create(self, resource: Resource, bindings: Mapping[str, str]) -> Steps:
        """Steps that make a machine and wait until its services are ready.

        `bindings` replace bootstrap-only values in its files (`machine.bind`).
        """

    def update(self, resource: Resource, changed: Mapping[str, OnChange]) -> Steps:
        """Steps that push what changed and reload or restart the services that read it."""

    def delete(self, recorded: Recorded, *, data: Data) -> Steps:
        """Steps that stop a machine, verify that it is gone, and remove it."""

    def keeps_data(self, machine: str) -> bool | None:
        """Whether data is kept for a machine that cannot be reached, to rebuild it around.

        None where only its service can tell: its volume is one that the stack file names.
        """

    def kept(self) -> tuple[Path, ...]:
        """Where data of removed machines is kept."""

    def dispose(self, *, data: Data) -> tuple[Path, ...]:
        """Remove what all machines shared, once none is left; gives the places of remaining data.

        With `Data.DELETE` none remains, not even that of former machines.
        """

    def reach(self, machine: str) -> Reach:
        """The way into a machine: push files, run commands, read."""

    def start(self, machine: str) -> None:
        """Start all services of a machine; returns when they are ready."""

    def stop(self, machine: str) -> None:
        """Stop all services cleanly; data stays."""

    def restart(self, machine: str, service: str) -> None:
        """Restart one service and wait until it is ready."""

    def power(self, machine: str) -> Power:
        """Whether it is on.

        Raises `PlatformError` for one that cannot be found: it might run somewhere else, so it
        must not be taken for off.
        """

    def trouble(self) -> str:
        """What is wrong with what all machines depend on, in words; empty if nothing is."""

    def power_off(self, machine: str, boot: str) -> None:
        """Kill every process of that boot at once and verify that all are gone.

        Raises `Refused` if the machine is at another boot by now.
        """

    def breaking(self) -> Breaking:
        """Ways to break machines on purpose, for drills."""
