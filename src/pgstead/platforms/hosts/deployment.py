"""One stack on its hosts: the connections to them, and the ways into its machines."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any

from pgstead.agent.services.states import ServiceState
from pgstead.deadline import Question
from pgstead.engine.resource import Recorded
from pgstead.errors import PlatformError, SpecError
from pgstead.machine import File, Machine
from pgstead.platforms.guests.attributes import KIND
from pgstead.platforms.guests.installation import OFFLINE
from pgstead.platforms.guests.records import record_of
from pgstead.platforms.guests.running_machine import RunningMachine
from pgstead.platforms.hosts import disks
from pgstead.platforms.hosts.network import Network, Survey, is_at, survey
from pgstead.platforms.hosts.places import Places, recorded_places, wheels_folder
from pgstead.reach.base import Finished
from pgstead.reach.guest import GuestReach
from pgstead.reach.host import HostConnection, HostLogin, HostTransport
from pgstead.reach.ssh import sockets_folder
from pgstead.spec.hosts import HostsPlatform

Connect = Callable[[HostLogin], HostConnection]

MOUNTED_SECONDS = 10.0
"""For how long disks that were seen mounted are not looked at again."""

TOGETHER_SECONDS = 3.0
"""How long machines wait for the look at all disks of their host, since one of them may hang."""


@dataclass
class Deployment:
    """A stack's settings and its connections; `machines` are the wanted ones, as on their hosts."""

    settings: HostsPlatform
    stack: str
    stack_id: str
    recorded: Callable[[], Mapping[str, Recorded]]
    connect: Connect | None = None
    machines: dict[str, Machine] = field(default_factory=dict)
    prepared: set[str] = field(default_factory=set)
    """The hosts that have the packages for all of their machines."""

    preparing: dict[str, threading.Lock] = field(default_factory=dict)
    """For each host, held while its packages are installed."""

    guard: threading.RLock = field(default_factory=threading.RLock)
    _connections: dict[HostLogin, HostConnection] = field(default_factory=dict)
    _mounted: dict[tuple[HostLogin, str], float] = field(default_factory=dict)
    _disk_looks: dict[HostLogin, tuple[float, Question[None]]] = field(default_factory=dict)

    def __post_init__(self) -> None:
        """The hosts' addresses are worked out when they are first needed."""
        self.network = Network(
            self.settings.hosts,
            lambda: (one.place for one in self.recorded().values()),
            self._survey,
        )

    def _survey(self, names: Sequence[str]) -> Survey:
        return survey(names, {host: self.on_host(self.login(host)) for host in self.settings.hosts})

    def address_of(self, host: str) -> str:
        """The IP address of a host's machines. Raises `PgsteadError` if its name leads to none."""
        return self.network.of(host).address

    def host_at(self, address: str) -> str:
        """The name of the host with that address. Raises `PlatformError` for another address."""
        if (host := self.network.host_at(address)) is not None:
            return host
        names = ", ".join(f"{name}: {self.address_of(name)}" for name in self.settings.hosts)
        raise PlatformError(
            f"no host of platform.hosts has the address {address}", hint=f"there are {names}"
        ).about("ip", value=address)

    def places(self, machine: Machine) -> Places:
        """Where the machine's things are on its host."""
        return Places(self.stack, machine.name, self.settings.folder, machine.postgresql)

    def place(self, machine: Machine) -> dict[str, Any]:
        """What is recorded of a machine, to find it again and to log in to its host."""
        host = self.host_at(machine.address)
        login, known = self.login(host), self.network.of(host)
        return {
            "machine": machine.name,
            "host": host,
            "address": machine.address,
            "base": self.settings.folder,
            "data": [one.path for one in machine.software.directories if one.data],
            **({"postgresql": machine.postgresql} if machine.postgresql else {}),
            **({"port_offset": offset} if (offset := self.settings.port_offset) else {}),
            **({"ssh": login.ssh} if login.ssh else {}),
            **({"dns_name": known.name} if known.name else {}),
            **({"private_address": known.private_address} if known.private_address else {}),
        }

    def port_offset(self) -> int:
        """Raises `SpecError` if it has changed."""
        check_port_offset(self.settings, (record.place for record in self.recorded().values()))
        return self.settings.port_offset

    def login(self, host: str) -> HostLogin:
        """How to log in to a host of the stack file."""
        settings = self.settings
        found = settings.hosts[host]
        return HostLogin(
            host, found.address, found.ssh, settings.user, settings.ssh_key, settings.ssh_config
        )

    def login_of(self, place: Mapping[str, Any]) -> HostLogin:
        """How to log in to the host of a recorded machine, also one that the file has no more."""
        host, address = str(place["host"]), str(place["address"])
        if self.is_wanted(place):
            return self.login(host)
        settings, ssh, name = self.settings, place.get("ssh"), place.get("dns_name")
        # known_hosts has it by its name, which is good unless its successor has taken that over.
        if name and all(one.address != name for one in settings.hosts.values()):
            address = str(name)
        login = HostLogin(host, address, None, settings.user, settings.ssh_key, settings.ssh_config)
        return replace(login, ssh=str(ssh)) if ssh else login

    def is_wanted(self, place: Mapping[str, Any]) -> bool:
        """Whether the stack file still has the host of a recorded machine."""
        known = self.settings.hosts.get(str(place.get("host")))
        return known is not None and is_at(known, place)

    def is_there(self, machine: Machine) -> bool:
        """Whether a machine was made on the host on which it is to be."""
        known = self.known(machine.name)
        return known is not None and known.place.get("host") == self.host_at(machine.address)

    def connection(self, login: HostLogin) -> HostConnection:
        """The one connection to a host."""
        with self.guard:
            if login not in self._connections:
                self._connections[login] = (self.connect or self._by_ssh)(login)
            return self._connections[login]

    def _by_ssh(self, login: HostLogin) -> HostConnection:
        # By the stack's name: its id is in the state, which comes through the same connection.
        return HostConnection(login, sockets_folder(), self.stack)

    def on_host(self, login: HostLogin) -> GuestReach:
        """The way into a host itself."""
        return GuestReach(HostTransport(login.name, lambda: self.connection(login)))

    def require_disks(self, place: Mapping[str, Any]) -> None:
        """Raise `DiskMissing` unless the disks of the machine at that place are mounted."""
        login = self.login_of(place)
        key = login, str(place["machine"])
        if time.monotonic() >= self._mounted.get(key, 0.0):
            self._await_disk_look(login)
        if time.monotonic() >= self._mounted.get(key, 0.0):
            disks.require(self.on_host(login), self.stack, place)
            self._mounted[key] = time.monotonic() + MOUNTED_SECONDS

    def _await_disk_look(self, login: HostLogin) -> None:
        """One look serves all machines of a host, and all threads that ask at the same time."""
        with self.guard:
            began, look = self._disk_looks.get(login, (0.0, None))
            is_old = time.monotonic() >= began + MOUNTED_SECONDS
            # Each look that hangs holds one of the connection's few sessions.
            if look is None or (is_old and look.is_done_within(0)):
                began, look = time.monotonic(), Question(partial(self._note_mounted, login))
                self._disk_looks[login] = began, look
        look.is_done_within(began + TOGETHER_SECONDS - time.monotonic())

    def _note_mounted(self, login: HostLogin) -> None:
        """A machine that is not noted gets its error from a look of its own."""
        places = (record.place for record in self.recorded().values() if record.kind == KIND)
        here = [place for place in places if self.login_of(place) == login]
        for machine, seen in disks.look(self.on_host(login), self.stack, here).items():
            if not seen.missing:
                self._mounted[login, machine] = time.monotonic() + MOUNTED_SECONDS

    def guest(self, machine: Machine) -> RunningMachine:
        """A machine as it is on its host, to work in."""
        host = self.host_at(machine.address)
        way = self.on_host(self.login(host))
        return RunningMachine(machine, host, way, self._installing)

    @property
    def _installing(self) -> Mapping[str, str]:
        """Variables for what installs software on the hosts."""
        settings = self.settings
        if settings.packages == "push":
            wheels = wheels_folder(f"{settings.folder}/{self.stack}")
            return {OFFLINE: "1", "PIP_NO_INDEX": "1", "PIP_FIND_LINKS": wheels}
        proxy = settings.http_proxy
        return {"http_proxy": proxy, "https_proxy": proxy} if proxy else {}

    def record(self, machine: str) -> Recorded:
        """What the state recorded. Raises `PlatformError` for a machine that was never made."""
        return record_of(self.recorded(), machine, "host")

    def units(self, machine: str) -> tuple[str, ...]:
        """The names of a machine's services on its host, in the order of their start."""
        wanted = self.machines.get(machine)
        if wanted is not None:
            return tuple(one.name for one in wanted.software.services)
        record = self.record(machine)
        places = recorded_places(self.stack, record.place)
        keys = (key for key in record.values if key.startswith("service:"))
        return tuple(places.service(key.partition(":")[2]) for key in keys)

    def close(self) -> None:
        with self.guard:
            for one in self._connections.values():
                one.close()

    def known(self, machine: str) -> Recorded | None:
        """What the state recorded of a machine, if anything."""
        return self.recorded().get(f"{KIND}.{machine}")


def check_port_offset(settings: HostsPlatform, places: Iterable[Mapping[str, Any]]) -> None:
    """Raise `SpecError` if machines were made with another: these ports may be another stack's."""
    for place in places:
        if "host" in place and (made := place.get("port_offset", 0)) != settings.port_offset:
            raise SpecError(
                f"is {settings.port_offset}, but the stack has {made}, and its ports cannot change",
                hint=f"set it to {made} again",
            ).about("platform.port_offset")


@dataclass(frozen=True)
class MachineReach:
    """Implements `reach.base.Reach`: paths and services are the machine's own.

    `require_disks` raises `PlatformError` while a disk of the machine is missing.
    """

    host: GuestReach
    places: Places
    require_disks: Callable[[], None] = lambda: None

    def place(self, path: str) -> str:
        """Where a path of the machine is on its host."""
        return self.places.of(path)

    def push(self, file: File) -> None:
        self.require_disks()
        content = self.places.text(file.content)
        self.host.push(replace(file, path=self.places.of(file.path), content=content))

    def run(self, argv: Sequence[str], *, timeout: float = 60.0) -> Finished:
        """Run a command as root; its words may hold tokens. systemctl gets the machine's units."""
        self.require_disks()
        words = [self.places.text(word) for word in argv]
        if words[0] == "systemctl":
            verb, *units = words[1:]
            words = ["systemctl", verb, *map(self.places.service, units)]
        return self.host.run(words, timeout=timeout)

    def read(self, path: str) -> str | None:
        self.require_disks()
        return self.host.read(self.places.of(path))

    def service_states(self, names: Sequence[str]) -> list[ServiceState]:
        """How those services are that are installed."""
        units = {self.places.service(name): name for name in names}
        return [replace(one, name=units[one.name]) for one in self.host.service_states(list(units))]

    def logs(
        self,
        service: str,
        *,
        follow: bool = False,
        lines: int = 100,
        since: float | None = None,
        until: float | None = None,
    ) -> Iterator[str]:
        unit = self.places.service(service)
        return self.host.logs(unit, follow=follow, lines=lines, since=since, until=until)
