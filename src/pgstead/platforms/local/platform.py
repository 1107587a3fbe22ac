"""The local platform: machines are folders and supervised processes of this machine."""

from __future__ import annotations

import threading
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import replace
from functools import cached_property
from pathlib import Path
from typing import Any, ClassVar, Protocol

from pgstead.caches import cache_folder
from pgstead.engine.resource import (
    Attribute,
    Data,
    Observed,
    Present,
    Recorded,
    Resource,
    Step,
    Steps,
)
from pgstead.errors import MissingSoftware, PlatformError
from pgstead.machine import Machine, OnChange
from pgstead.modules.base import Facts
from pgstead.platforms.base import Digest, Found, Power
from pgstead.platforms.local import (
    addresses,
    layout,
    power,
    processes,
    resources,
    shared_memory,
    steps,
)
from pgstead.platforms.local.account import Account, service_account
from pgstead.platforms.local.binaries import Binaries
from pgstead.platforms.local.boot import BootUnit
from pgstead.platforms.local.card import Card, card_of_running, read_card
from pgstead.platforms.local.faults import Cutting, LocalBreaking
from pgstead.platforms.local.files import explained, remove_tree
from pgstead.platforms.local.interpreter import environment as environment_of
from pgstead.platforms.local.interpreter import interpreter, is_outdated
from pgstead.platforms.local.layout import lay_down
from pgstead.platforms.local.observe import Observation, find_machines
from pgstead.platforms.local.places import SERVICES, Places, stack_places
from pgstead.platforms.local.script import REACH, environment
from pgstead.platforms.local.service_states import service_states
from pgstead.platforms.local.services import Services, Stagger
from pgstead.platforms.local.supervisor import UP, Supervisor
from pgstead.reach.local import LocalReach

BOOT = "boot:stack"
"""The key for whether the stack starts with the system."""


class LocalSettings(Protocol):
    """What a stack file says under `platform`."""

    @property
    def user(self) -> str | None:
        """The user that servers run as, when pgstead is started by root."""

    @property
    def folder(self) -> Path | None:
        """The folder that holds the stacks' own."""

    @property
    def network(self) -> str | None:
        """The network of the machines' addresses, within 127.0.0.0/8."""

    @property
    def binaries(self) -> Any:
        """Programs by software name, as a mapping or a model."""

    @property
    def start_at_boot(self) -> bool:
        """Whether the stack starts with the system."""


class LocalPlatform:
    """Implements `platforms.base.Platform`. Its methods may be used from several threads."""

    kind: ClassVar[str] = "local"
    has_servers: ClassVar[bool] = True

    def __init__(
        self,
        settings: LocalSettings,
        stack_name: str,
        stack_id: str,
    ) -> None:
        self._settings = settings
        self._stack_name = stack_name
        self._stack_id = stack_id
        self._stagger = Stagger()
        self._oldest: dict[str, processes.Process | None] = {}
        self._changing_boot = threading.Lock()
        self._making_supervisor = threading.Lock()

    @cached_property
    def account(self) -> Account:
        return service_account(self._settings.user)

    @cached_property
    def places(self) -> Places:
        folder = self._settings.folder
        return stack_places(
            str(folder) if folder else None, self._stack_name, self._stack_id, self.account
        )

    @cached_property
    def binaries(self) -> Binaries:
        given = _mapping(self._settings.binaries)
        place = environment_of(self.account)
        return Binaries(given, cache_folder(), self.account.user, place)

    @property
    def python(self) -> Path:
        """The interpreter that servers written in Python run in; it can import pgstead too."""
        return interpreter(self.account)

    @property
    def supervisor(self) -> Supervisor:
        """The stack's supervisor: one object for all threads, since it holds their locks."""
        with self._making_supervisor:
            return self._supervisor

    @cached_property
    def _supervisor(self) -> Supervisor:
        return Supervisor(self.places, self._stack_id)

    @cached_property
    def boot_unit(self) -> BootUnit:
        """The systemd unit that starts the stack with the system."""
        return BootUnit(self.places, self.supervisor)

    def resolve(self) -> Facts:
        """The versions of the servers that would run; `resources_of` names what is missing."""
        return Facts(
            self.kind,
            self.binaries.versions(),
            lacks_locale=self._lacks_locale,
            verifies_strictly=lambda: True,  # Patroni runs in this Python
            lacks_extension=self.binaries.lacks_extension,
        )

    def _lacks_locale(self, locale: str, major: str | None) -> tuple[str, str] | None:
        from pgstead.platforms.local import locales  # noqa: PLC0415 - for new clusters only

        return locales.lacks(locale, self.binaries.path("postgres", major))

    def allocate(self, machines: Iterable[str], taken: Mapping[str, str]) -> Mapping[str, str]:
        """Free loopback addresses, all of a stack's in one network."""
        return addresses.allocate(machines, taken, self._stack_id, self._settings.network)

    def occupied(self, given: Mapping[str, str]) -> Mapping[str, str]:
        return addresses.occupied(given, self._own_sockets)

    def resources_of(self, machines: Iterable[Machine], digest: Digest) -> tuple[Resource, ...]:
        """The machines with real paths, as resources to compare.

        Raises `MissingSoftware` that names every missing program, and `PlatformError` where the
        servers' user cannot get to their folders.
        """
        self._check_way()
        made, lacking = [], {}
        for machine in machines:
            try:
                here = self.places.machine(machine.name)
                real = resources.with_real_paths(machine, here, self.binaries)
            except MissingSoftware as error:
                lacking[error.message] = error
            else:
                made.append(self._resource(real, digest))
        if lacking:
            hints = dict.fromkeys(error.hint for error in lacking.values() if error.hint)
            raise MissingSoftware("; ".join(lacking), hint="; ".join(hints))
        return tuple(made)

    def observe(
        self, targets: Mapping[str, Resource | Recorded], digest: Digest
    ) -> Mapping[str, Observed]:
        """What exists of those machines; the supervisor is asked once for all of them."""
        look = Observation(self.places, self._stack_id, self.supervisor, digest)
        boot = {BOOT: _how_started(at_boot=self.boot_unit.file.exists())}
        seen = {address: look.machine(address, target) for address, target in targets.items()}
        return {
            address: replace(one, values={**one.values, **boot})
            if isinstance(one, Present)
            else one
            for address, one in seen.items()
        }

    def found(self) -> tuple[Found, ...]:
        """The machines in folders of stacks of this name."""
        return find_machines(self.places, self._stack_name)

    def create(self, resource: Resource, bindings: Mapping[str, str]) -> Steps:
        """Write files, set up, start, and wait until the machine is ready."""
        yield from steps.create(self._layout(resource.body), self._services, bindings)
        if self._settings.start_at_boot:
            yield Step("have the stack start with the system", self._at_boot)

    def update(self, resource: Resource, changed: Mapping[str, OnChange]) -> Steps:
        """Push files, then start, reload or restart the services concerned."""
        running = self._running(resource)
        yield from steps.update(self._layout(resource.body), self._services, changed, running)
        if BOOT in changed:
            yield Step("have the stack start with the system, or not", self._at_boot)

    def delete(self, recorded: Recorded, *, data: Data) -> Steps:
        """Stop and remove; data stays in its place, or goes to the stack's folder `kept`."""
        card = self._known_card(resources.machine_name(recorded.address))
        # From the card and the state: data must not be deleted because a card was lost.
        folders = dict.fromkeys((*card.data, *recorded.place.get("data", ())))
        copies = self.places.machine(card.machine).copies(folders)
        card = replace(card, data=(*folders, *copies))
        yield from steps.delete(self.places, self._services(card), data)

    def keeps_data(self, machine: str) -> bool:
        """Always known here: data that is not seen does not exist."""
        del machine
        return False

    def kept(self) -> tuple[Path, ...]:
        """The folders of removed machines with their data, and old data copies of others."""
        machines = tuple(self.places.machines.glob("*"))
        gone = [each for each in machines if not (each / SERVICES).is_dir()]
        copies = [
            here.of(copy)
            for here in (self.places.machine(each.name) for each in machines if each not in gone)
            for copy in here.copies(self._known_card(here.folder.name).data)
        ]
        return tuple(sorted((*gone, *copies, *self.places.kept.glob("*"))))

    def dispose(self, *, data: Data) -> tuple[Path, ...]:
        """Stop the supervisor and remove the stack's folder; gives the places of remaining data."""
        self.supervisor.shutdown()
        self.boot_unit.disable()
        if not self.places.root.exists():
            return ()
        with self.places.account.acting():
            remove_tree(self.places.supervisor)
            for folder in (self.places.machines, self.places.kept):
                if data is Data.DELETE:
                    shared_memory.release(folder, self.account)
                    remove_tree(folder)
                _remove_empty(folder)
            remove_tree(self.places.short)
            _remove_empty(self.places.short.parent)
        _remove_empty(self.places.root)
        if not self._settings.folder:
            _remove_empty(self.places.root.parent)
        return self.kept()

    @property
    def stack_folder(self) -> str:
        """The folder that holds the stack's machines and their data."""
        return str(self.places.root)

    @property
    def backups(self) -> Path:
        """Where the stack's backups are, unless its file names another place: not with the data."""
        return self.places.root / "backups"

    def delete_backups(self) -> None:
        """Remove them for good."""
        with self.account.acting():
            remove_tree(self.backups)

    def reach(self, machine: str) -> LocalReach:
        here = self.places.machine(machine)
        return LocalReach(
            machine=machine,
            folder=here.folder,
            place=here.of,
            log=here.log,
            text=resources.translation(here, self.binaries),
            write=lay_down,
            acting=self.account.acting,
            environment=environment(self._stack_id, machine, REACH, here.folder),
            user=self.account.user,
            service_states=lambda names: list(
                service_states(self.places, self.supervisor, machine, names)
            ),
        )

    def start(self, machine: str) -> None:
        """Start all services of a machine, suspended ones too; returns when they are ready."""
        services = self._services(self._card(machine))
        power.thaw(services)
        services.start_all()
        services.wait_ready()

    def stop(self, machine: str) -> None:
        """Stop all services cleanly; data stays, and only `start` or `up` starts them again."""
        self._services(self._card(machine)).stop_all()

    def stop_service(self, machine: str, service: str) -> None:
        """Stop one service cleanly, until the machine's next start."""
        card = self._card(machine)
        self._services(card).stop_one(card.service(service))

    def restart(self, machine: str, service: str) -> None:
        """Restart one service and wait until it is ready."""
        self._services(self._card(machine)).restart(service)

    def power(self, machine: str) -> Power:
        """Whether any process of the machine lives, and of which boot.

        The sentinel asks twice a second. The oldest process stays the oldest while it lives, so
        all processes are listed only after it has ended.
        """
        oldest = self._oldest.get(machine)
        if oldest is None or not processes.alive(oldest):
            oldest = self._oldest[machine] = power.oldest(self._services(self._known_card(machine)))
        return power.of(oldest)

    def trouble(self) -> str:
        """Whether services run that would not come back after a crash."""
        if self.supervisor.answers():
            up = (one.pid for one in self.supervisor.programs().values() if one.state in UP)
            mains = filter(None, map(processes.find, up))
            if any(is_outdated(main, self.account) for main in mains):
                return "Patroni runs in an earlier Python, and could not start PostgreSQL again"
            return ""
        running = processes.of_stack(self._stack_id, self.places.machines, self.account.uid)
        return "its supervisor has stopped: services that die are not restarted" if running else ""

    def power_off(self, machine: str, boot: str) -> None:
        self._oldest.pop(machine, None)  # if that boot is refused, `power` must not name it again
        power.power_off(self._services(self._known_card(machine)), boot)

    def breaking(self) -> LocalBreaking:
        return self._breaking

    @cached_property
    def _breaking(self) -> LocalBreaking:
        cutting = Cutting(self._stack_id, lambda: self.supervisor)
        return LocalBreaking(lambda machine: self._services(self._known_card(machine)), cutting)

    def _resource(self, machine: Machine, digest: Digest) -> Resource:
        plain = resources.resource(machine, self.places, digest)
        value = _how_started(at_boot=self._settings.start_at_boot)
        boot = Attribute(value, OnChange.RELOAD, "start of the stack")
        return replace(plain, attributes={**plain.attributes, BOOT: boot})

    def _services(self, card: Card) -> Services:
        return Services(self.places, self._stack_id, self.supervisor, self._stagger, card)

    def _layout(self, machine: Machine) -> layout.Layout:
        return layout.Layout(self.places, self._stack_id, machine)

    def _card(self, machine: str) -> Card:
        here = self.places.machine(machine)
        with self.account.acting(), explained(here.card):
            return card_of_running(here, machine)

    def _known_card(self, machine: str) -> Card:
        """The machine's card; if its folder is gone, an empty one with its name."""
        here = self.places.machine(machine)
        with self.account.acting(), explained(here.card):
            return read_card(here) or Card(machine, "")

    def _running(self, resource: Resource) -> dict[str, str]:
        """For each service that is or was wanted, whether it runs."""
        look = Observation(self.places, self._stack_id, self.supervisor, lambda text: text)
        return look.running(resource)

    def _check_way(self) -> None:
        barrier = self.account.barrier(self.places.root)
        if barrier is not None:
            raise PlatformError(
                f"user {self.account.name}, whom the servers run as, may not enter {barrier}, "
                f"and with it {self.places.root}",
                hint="name another place in platform.folder, or leave it out",
            ).about("platform.folder")

    def _own_sockets(self) -> frozenset[int]:
        found = processes.of_stack(self._stack_id, self.places.machines, self.account.uid)
        return processes.open_sockets(found)

    def _at_boot(self) -> None:
        with self._changing_boot:
            if not self._settings.start_at_boot:
                self.boot_unit.disable()
                return
            with self.account.acting(), explained(self.places.machines):
                names = sorted(path.name for path in self.places.machines.iterdir())
            self.boot_unit.note_folders(names)
            self.boot_unit.enable()


def _mapping(binaries: Any) -> dict[str, str]:
    given = binaries.model_dump() if hasattr(binaries, "model_dump") else dict(binaries or {})
    return {name: str(path) for name, path in given.items() if path}


def _how_started(*, at_boot: bool) -> str:
    return "with the system" if at_boot else "by hand"


def _remove_empty(folder: Path) -> None:
    """Remove a folder unless it holds something, maybe of another stack."""
    with suppress(OSError):
        folder.rmdir()
