"""The hosts platform: machines side by side on systems that somebody else set up."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import ClassVar

from pgstead.engine.resource import Attribute, Data, Observed, Recorded, Resource, Steps
from pgstead.errors import PlatformError, Unreachable
from pgstead.machine import Capacity, Machine, OnChange
from pgstead.modules.base import Facts
from pgstead.parallel import for_each, together
from pgstead.platforms.base import Digest, Found, Power
from pgstead.platforms.guests.attributes import inside, machine_resource
from pgstead.platforms.guests.faults import TABLE
from pgstead.platforms.hosts import (
    disks,
    observe,
    placement,
    preflight,
    processes,
    steps,
    systems,
    virtual_ips,
)
from pgstead.platforms.hosts.capacity import capacity_of
from pgstead.platforms.hosts.deployment import Deployment, MachineReach
from pgstead.platforms.hosts.faults import HostBreaking
from pgstead.platforms.hosts.neighbours import neighbours_on
from pgstead.platforms.hosts.places import Places, recorded_places
from pgstead.platforms.hosts.power import HostPower
from pgstead.spec.hosts import HostsPlatform as Settings
from pgstead.waiting import wait

HOST = "host"
BOOT = "/proc/sys/kernel/random/boot_id"

MOUNT_SECONDS = 120.0
"""A host that has just booted answers before its disks are checked and mounted."""


class HostsPlatform:
    """Implements `platforms.base.Platform`. Its methods may be used from several threads.

    `kinds` says what each machine is (`placement.kind`); `recorded` gives the state's records.
    """

    kind: ClassVar[str] = "hosts"
    has_servers: ClassVar[bool] = True

    def __init__(
        self,
        settings: Settings,
        stack_name: str,
        stack_id: str,
        *,
        kinds: Mapping[str, str],
        recorded: Callable[[], Mapping[str, Recorded]] = dict,
    ) -> None:
        self.kinds = kinds
        self.deployment = Deployment(settings, stack_name, stack_id, recorded)
        self.systems = systems.Systems(self.deployment)
        self.host_power: HostPower | None = None
        if settings.power is not None:
            self.host_power = HostPower(
                settings, settings.power, self._host, self.power, self.deployment.address_of
            )

    def resolve(self) -> Facts:
        """The version of PostgreSQL that the hosts' packages have; they are asked if need be."""
        known, network = self.systems, self.deployment.network
        return Facts(
            self.kind,
            known.versions,
            has_watchdog=False,
            lacks_locale=known.lacks_locale,
            verifies_strictly=known.verifies_strictly,
            private_address=lambda address: network.at(address).private_address,
            dns_name=lambda address: network.at(address).name,
            private_network=network.recorded_pairs,
            host_address=self._address_of,
            postgresql_mirror=self.deployment.settings.postgresql_mirror,
            replication_warning=self._replication_warning,
            port_offset=self.deployment.port_offset(),
        )

    def _replication_warning(self, addresses: Collection[str]) -> str | None:
        hosts = map(self.host_at, addresses)
        return systems.mixed_architectures(for_each(self.systems.architecture, hosts))

    def _address_of(self, host: str) -> str | None:
        return self.deployment.address_of(host) if host in self.hosts else None

    def allocate(self, machines: Iterable[str], taken: Mapping[str, str]) -> Mapping[str, str]:
        """For each machine the address of a host that has none of its kind."""
        addresses = self.deployment.network
        return placement.place(machines, taken, addresses, self.kinds)

    def occupied(self, given: Mapping[str, str]) -> Mapping[str, str]:
        """None: a host's address is its own, and ports are looked at before anything starts."""
        del given
        return {}

    def resources_of(self, machines: Iterable[Machine], digest: Digest) -> tuple[Resource, ...]:
        """The machines as they are on their hosts; new ones only where nothing is in their way."""
        deployment = self.deployment
        there = [deployment.places(one).machine_there(one) for one in machines]
        deployment.machines |= {one.name: one for one in there}
        refused = preflight.refusals(deployment, self.systems, there)
        new = {one.name: one for one in there if not deployment.is_there(one)}
        unfit = together(
            self._unfit, {name: one for name, one in new.items() if name not in refused}
        )
        refused = {**unfit, **refused}
        made = [self._resource(one, digest, refused.get(one.name, ())) for one in there]
        in_use = virtual_ips.refusals(deployment, made)
        return tuple(replace(one, refused=in_use.get(one.body.name, one.refused)) for one in made)

    def capacity(self, machine: Machine) -> Capacity:
        """What its host has."""
        return capacity_of(self.deployment, machine)

    def _unfit(self, machine: Machine) -> tuple[str, ...]:
        """Why its host's disks cannot take a new machine."""
        deployment = self.deployment
        host = deployment.host_at(machine.address)
        way = deployment.on_host(deployment.login(host))
        try:
            seen = disks.look(way, deployment.stack, [deployment.place(machine)])[machine.name]
            return tuple(disks.refusals(host, seen))
        except Unreachable:  # `observe` says so
            return ()

    def _resource(self, machine: Machine, digest: Digest, refused: tuple[str, ...]) -> Resource:
        deployment = self.deployment
        places = deployment.places(machine)
        software = {
            places.key_inside(key): one
            for key, one in inside(machine, digest, sees_inside=True).items()
        }
        host = Attribute(deployment.host_at(machine.address), OnChange.REPLACE, "host")
        guard = Attribute(disks.GUARDED, OnChange.RELOAD, disks.LABEL)
        attributes = {HOST: host, disks.KEY: guard, **software}
        made = machine_resource(machine, attributes, deployment.place(machine))
        return replace(made, refused=refused)

    def observe(
        self, targets: Mapping[str, Resource | Recorded], digest: Digest
    ) -> Mapping[str, Observed]:
        """What is on the hosts; the machines of one that does not answer are Unknown."""
        return observe.observe(self.deployment, targets, digest)

    def found(self) -> tuple[Found, ...]:
        return observe.found(self.deployment)

    def found_reachable(self) -> tuple[Found, ...]:
        """Those on the hosts that answer."""
        return observe.found(self.deployment, skipping=(Unreachable,))

    def create(self, resource: Resource, bindings: Mapping[str, str]) -> Steps:
        """Install packages, write and set up everything, and wait until it is ready."""
        return steps.create(self.deployment, resource, bindings)

    def update(self, resource: Resource, changed: Mapping[str, OnChange]) -> Steps:
        """Push, reload, restart: only what the changes need."""
        return steps.update(self.deployment, resource, changed)

    def delete(self, recorded: Recorded, *, data: Data) -> Steps:
        """Stop and remove what pgstead brought; packages and their users stay."""
        return steps.delete(self.deployment, recorded, data)

    def keeps_data(self, machine: str) -> bool:
        """Whether its data is on the host on which it is to be."""
        wanted = self.deployment.machines.get(machine)
        return wanted is not None and self.deployment.is_there(wanted)

    @property
    def stack_folder(self) -> str:
        """The folder on each host that holds the stack's machines and their data."""
        return Places(self.deployment.stack, "", self.deployment.settings.folder).of_stack

    def kept(self) -> tuple[Path, ...]:
        """Data of removed machines, and old copies of others, as HOST:PATH."""
        return steps.kept(self.deployment)

    def dispose(self, *, data: Data) -> tuple[Path, ...]:
        """Remove what the machines on a host shared; gives the places of remaining data."""
        left = steps.dispose(self.deployment, data)
        if data is Data.DELETE:
            left = self.kept()  # a host keeps everything while it has machines of a lost state
        self.deployment.close()
        return left

    def reach(self, machine: str) -> MachineReach:
        """The way into a machine, which has the paths and services of one with a system."""
        deployment = self.deployment
        wanted = deployment.machines.get(machine)
        if deployment.known(machine) is None and wanted is not None:
            host = deployment.login(deployment.host_at(wanted.address))
            return MachineReach(deployment.on_host(host), deployment.places(wanted))
        place = deployment.record(machine).place
        places = recorded_places(deployment.stack, place)
        way = deployment.on_host(deployment.login_of(place))
        return MachineReach(way, places, partial(deployment.require_disks, place))

    def missing_disk(self, machine: Machine) -> str:
        """Which disk of a machine is not mounted, and what to do; empty if none."""
        return self._missing_disk(machine.name)

    def _missing_disk(self, machine: str) -> str:
        try:
            self.reach(machine).require_disks()
        except disks.DiskMissing as error:
            return error.message
        return ""

    def start(self, machine: str) -> None:
        """Start all services of a machine, suspended ones too; returns when they run."""
        wait(
            lambda: not self._missing_disk(machine),
            deadline=MOUNT_SECONDS,
            what=f"the disks of {machine}",
            error=lambda: self._missing_disk(machine),
            interval=(1.0, 2.0),
        )
        self._processes(machine).start()
        if (wanted := self.deployment.machines.get(machine)) is not None:
            self.deployment.guest(wanted).wait_ready(wanted.software.services)

    def stop(self, machine: str) -> None:
        """Stop all services cleanly; data stays, and only `start` or `up` starts them again."""
        self._processes(machine).stop()

    def restart(self, machine: str, service: str) -> None:
        self.reach(machine).require_disks()
        self._processes(machine).restart(service)

    def power(self, machine: str) -> Power:
        """Whether any process of the machine lives, and since which start."""
        return self._processes(machine).power()

    def power_off(self, machine: str, boot: str) -> None:
        """Kill every process of the machine at once and verify that all are gone."""
        self._processes(machine).kill(boot)

    @property
    def hosts(self) -> Collection[str]:
        """The names of the hosts in the stack file."""
        return self.deployment.settings.hosts

    @property
    def addresses(self) -> Collection[str]:
        """The hosts' IP addresses; names are resolved only as far as a question needs it."""
        return self.deployment.network

    def host_at(self, address: str) -> str:
        """The name of the host with that address."""
        return self.deployment.host_at(address)

    def machines_on(self, host: str) -> tuple[str, ...]:
        """The machines that were made on that host."""
        places = (one.place for one in self.deployment.recorded().values())
        return tuple(str(one["machine"]) for one in places if one.get(HOST) == host)

    def stacks_beside(self, host: str) -> tuple[str, ...]:
        """The other stacks that run on that host now."""
        return tuple(other.stack for other in neighbours_on(self.deployment, host) if other.runs)

    def stacks_beside_machine(self, machine: str) -> tuple[str, ...]:
        return self.stacks_beside(self._host(machine))

    def boot_of(self, host: str) -> str:
        """Which boot the host is at; a connection to an earlier boot is closed."""
        login = self.deployment.login(host)
        try:
            done = self.deployment.on_host(login).run(["cat", BOOT], timeout=10.0)
        except PlatformError:
            self.deployment.connection(login).close()
            raise
        return done.check(f"host {host}").stdout.strip()

    def reboot(self, host: str) -> None:
        """Have the host reboot; the connection to it ends."""
        login = self.deployment.login(host)
        with suppress(Unreachable):  # it may be gone before it has answered
            done = self.deployment.on_host(login).run(["systemctl", "reboot"])
            done.check(f"host {host} does not reboot")
        self.deployment.connection(login).close()

    def power_from_outside(self, machine: str) -> Power:
        """Whether a machine is on; if its host does not answer, whether the host has power."""
        return self.host_power.power(machine) if self.host_power else self.power(machine)

    def switch_host_off(self, machine: str) -> None:
        """Take the power of the machine's host away, by the user's command, and verify it."""
        self._switch().switch_off(machine)

    def switch_host_on(self, machine: str) -> None:
        """Switch the machine's host on, by the user's command; its servers start at boot."""
        self._switch().switch_on(machine)

    def _switch(self) -> HostPower:
        if self.host_power is None:
            raise PlatformError("there is no platform.power, so that no host can be switched")
        return self.host_power

    def _host(self, machine: str) -> str:
        """The name of the host that a machine is on."""
        return str(self.deployment.record(machine).place["host"])

    def trouble(self) -> str:
        """Nothing is shared: systemd runs the services."""
        return ""

    def breaking(self) -> HostBreaking:
        """Ways to break machines, from the inside."""
        offset = self.deployment.settings.port_offset
        return HostBreaking(
            self.reach, self._processes, table=f"{TABLE}_{offset}" if offset else TABLE
        )

    def _processes(self, machine: str) -> processes.Processes:
        way = self.reach(machine)
        return processes.Processes(machine, way.host, way.places, self.deployment.units(machine))
