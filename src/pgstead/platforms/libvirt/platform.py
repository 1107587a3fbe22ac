"""The libvirt platform: machines are domains on one or several hosts."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import AbstractContextManager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, ClassVar

from pgstead.engine.resource import Data, Observed, Recorded, Resource, Steps
from pgstead.errors import PlatformError, Refused
from pgstead.machine import Capacity, Machine, OnChange
from pgstead.modules.base import Facts
from pgstead.platforms.base import Digest, Found, Power
from pgstead.platforms.guests import attributes
from pgstead.platforms.guests.faults import GuestBreaking
from pgstead.platforms.guests.inside import missing_disk
from pgstead.platforms.guests.keys import Keys
from pgstead.platforms.guests.observe import observe_each
from pgstead.platforms.guests.placement import spread
from pgstead.platforms.guests.records import data_is_given
from pgstead.platforms.guests.running_machine import restart, wait_answers
from pgstead.platforms.guests.ssh import forget
from pgstead.platforms.guests.steps import SHUTDOWN_SECONDS
from pgstead.platforms.libvirt import addresses, definition, domains, metadata, networks, resources
from pgstead.platforms.libvirt import data as data_volumes
from pgstead.platforms.libvirt.address_checks import check_interfaces, check_virtual_ip
from pgstead.platforms.libvirt.connection import Host, HostDown, Hosts
from pgstead.platforms.libvirt.deployment import Deployment, ReachOf
from pgstead.platforms.libvirt.drivers import driver_of
from pgstead.platforms.libvirt.errors import explained
from pgstead.platforms.libvirt.events import heard
from pgstead.platforms.libvirt.images import check_file
from pgstead.platforms.libvirt.names import Naming
from pgstead.platforms.libvirt.observe import find_machines, find_reachable, observe
from pgstead.platforms.libvirt.reach import reach_of
from pgstead.platforms.libvirt.steps import Changing, Making, remove
from pgstead.reach.base import Reach
from pgstead.spec.libvirt import LibvirtHost
from pgstead.spec.libvirt import LibvirtPlatform as Settings

ONLY_HOST = "host"
"""The name of the host where the stack file gives one URI."""


class LibvirtPlatform:
    """Implements `platforms.base.Platform`. Its methods may be used from several threads.

    `recorded` gives the state's records, which say where machines are. `secret` gives a secret
    of the stack by its name, from which SSH keys are derived. `folder` is for the files that
    ssh needs, readable for the user alone. `reach` replaces the way into machines that the
    settings define.
    """

    kind: ClassVar[str] = "libvirt"
    has_servers: ClassVar[bool] = True

    def __init__(
        self,
        settings: Settings,
        stack_name: str,
        stack_id: str,
        *,
        secret: Callable[[str], str],
        folder: Path,
        recorded: Callable[[], Mapping[str, Recorded]] = dict,
        reach: ReachOf | None = None,
    ) -> None:
        naming = Naming(stack_name, stack_id, settings.name_prefix)
        keys, self.folder = Keys(secret), folder
        self.deployment = Deployment(
            settings=settings,
            naming=naming,
            hosts=Hosts(hosts_of(settings)),
            keys=keys,
            reach_of=reach or reach_of(settings, keys, folder),
            recorded=recorded,
            folder=folder.parent.parent,
        )

    def resolve(self) -> Facts:
        """Not known: the versions depend on the image or on the machines' packages."""
        own_kernel = all(driver_of(host).own_kernel for host in self.deployment.hosts)
        mirror = self.deployment.settings.postgresql_mirror
        return Facts(self.kind, has_watchdog=own_kernel, postgresql_mirror=mirror)

    def allocate(self, machines: Iterable[str], taken: Mapping[str, str]) -> Mapping[str, str]:
        """Free addresses of the range in the stack file, or of the network."""
        return addresses.allocate(self.deployment, machines, taken)

    def occupied(self, given: Mapping[str, str]) -> Mapping[str, str]:
        """Which of those machines' addresses other domains use."""
        return addresses.occupied(self.deployment, given)

    def resources_of(self, machines: Iterable[Machine], digest: Digest) -> tuple[Resource, ...]:
        """The machines, each on its host, complete."""
        self.deployment.keys.ask()
        known, recorded = tuple(machines), self.deployment.recorded()
        placed = spread(known, self.deployment.hosts.names, recorded, key="host")
        return tuple(
            resources.resource(one, self.deployment, placed[one.name], digest, recorded)
            for one in known
        )

    def check_new(self, created: Sequence[Resource], changed: Sequence[Resource] = ()) -> list[str]:
        """Check networks, addresses and images. A host that is down is left out."""
        self._check_shared_network(created)
        deployment, warnings = self.deployment, list[str]()
        for resource in created:
            host, disk = deployment.host(resource.place), resource.body.guest.os_disk
            with suppress(HostDown):
                warnings += check_interfaces(deployment, host, resource.body)
                if disk.base and driver_of(host).own_kernel:
                    check_file(host, Path(deployment.beside(disk.base)), disk.size)
        for resource in (*created, *changed):
            with suppress(HostDown):
                host = deployment.host(resource.place)
                warnings += check_virtual_ip(deployment, host, resource)
        return list(dict.fromkeys(warnings))

    def _check_shared_network(self, created: Sequence[Resource]) -> None:
        """Raise `SpecError` if the machines would be on hosts that share no network."""
        deployment = self.deployment
        served = {
            deployment.host(record.place).uri
            for record in deployment.recorded().values()
            if record.values and record.place.get("host") in deployment.hosts
        }
        new = [(deployment.host(each.place), each.body.guest.nics[0]) for each in created]
        # A stack that already works across hosts has a tunnel that libvirt does not know of.
        if len(served) <= 1 < len(served | {host.uri for host, _ in new}):
            used = [(host, networks.name_of(host, nic)) for host, nic in new if not nic.macvtap]
            networks.check_across_hosts(used, deployment.settings.networks)

    def image_release(self, machine: Machine) -> str:
        """That of an image that `pgstead image build` made, by the list of its contents."""
        from pgstead.image.build import release_of  # noqa: PLC0415 - start-up time

        disk = machine.guest.os_disk
        if disk.volume_id is not None or disk.base is None:
            return ""
        return release_of(Path(self.deployment.beside(disk.base)))

    def capacity(self, machine: Machine) -> Capacity:
        """As the stack file says, unless it still has to grow to that."""
        deployment = self.deployment
        host = deployment.hosts.get(deployment.hosts.names[0])  # sizes are alike on all
        whole = resources.complete(machine, deployment.settings, host, deployment.naming)
        return resources.capacity(
            whole, deployment.recorded().get(f"{attributes.KIND}.{machine.name}")
        )

    def shown(
        self, machines: Iterable[Machine], digest: Digest, *, secrets: bool
    ) -> Mapping[str, Mapping[str, str]]:
        """The texts that cloud-init reads on each machine, and the XML of its domain."""
        return {
            one.body.name: definition.shown(self.deployment, one, secrets=secrets)
            for one in self.resources_of(machines, digest)
        }

    def observe(
        self, targets: Mapping[str, Resource | Recorded], digest: Digest
    ) -> Mapping[str, Observed]:
        """What exists; a machine whose host is down is Unknown."""
        return observe_each(lambda target: observe(self.deployment, target, digest), targets)

    def found(self) -> tuple[Found, ...]:
        """The domains on all hosts whose metadata names this stack."""
        return find_machines(self.deployment)

    def found_reachable(self) -> tuple[Found, ...]:
        """The domains with this stack's names, on the hosts that answer."""
        return find_reachable(self.deployment)

    def set_label(self, machine: str, text: str) -> None:
        """Write it into the domain's metadata."""
        host, domain = self.deployment.locate(machine)
        with explained(f"metadata of {machine}", host.name):
            metadata.set_label(domain, text)

    def create(self, resource: Resource, bindings: Mapping[str, str]) -> Steps:
        """Create disks and domain, and wait for the first boot; existing disks are kept."""
        return Making(self.deployment, resource, bindings).steps()

    def update(self, resource: Resource, changed: Mapping[str, OnChange]) -> Steps:
        """Grow, push, reload, restart: only what the changes need."""
        return Changing(self.deployment, resource).steps(changed)

    def delete(self, recorded: Recorded, *, data: Data) -> Steps:
        """Stop and remove; the data volume stays unless it is to be deleted."""
        return remove(self.deployment, recorded, data)

    def kept(self) -> tuple[Path, ...]:
        """Data volumes of removed machines, as POOL/VOLUME; with their host if several."""
        return tuple(map(Path, data_volumes.left(self.deployment)))

    def dispose(self, *, data: Data) -> tuple[Path, ...]:
        """Remove the stack's own networks and pools; gives the data volumes that were kept."""
        for host in self.deployment.hosts:
            if data is Data.DELETE:
                data_volumes.remove_all(self.deployment, host)
            self.deployment.clear(host)
        forget(self.folder)
        return self.kept()

    def keeps_data(self, machine: str) -> bool | None:
        """Whether a machine's data volume exists and holds something."""
        known = self.deployment.recorded()
        if data_is_given(known, machine):
            return None
        record = known.get(f"{attributes.KIND}.{machine}")
        place = record.place if record else {}
        return "host" in place and data_volumes.holds(self.deployment, place)

    def reach(self, machine: str) -> Reach:
        place = self.deployment.place(machine)
        found = self.deployment.reach(place, self.deployment.domain(place))
        if found is None:
            raise PlatformError(
                f"pgstead has no access to {machine} (platform.reach is none)",
                hint="set platform.reach to ssh or guest_agent",
            )
        return found

    def missing_disk(self, machine: Machine) -> str:
        """Which disk of a running machine is not mounted, and what to do; empty if none."""
        return (
            missing_disk(self.reach(machine.name), machine) if self.power(machine.name).on else ""
        )

    def start(self, machine: str) -> None:
        domains.start(*self.deployment.locate(machine))
        if self.deployment.reach_of is not None:
            wait_answers(self.reach(machine), machine, self.deployment.settings.boot_deadline)

    def stop(self, machine: str) -> None:
        """Shut a machine down cleanly; it stays off until `start` or `up`."""
        host, domain = self.deployment.locate(machine)
        if domains.is_on(domain):
            domains.shut_down(host, domain, SHUTDOWN_SECONDS)

    def restart(self, machine: str, service: str) -> None:
        restart(self.reach(machine), machine, service)

    def power(self, machine: str) -> Power:
        """Whether the domain runs, and which boot it is."""
        host, domain = self.deployment.locate(machine)
        with explained(f"inspection of {machine}", host.name):
            if not domains.is_on(domain):
                return Power(on=False)
            return Power(on=True, boot=domains.boot(domain))

    def watch(
        self, machines: Collection[str], changed: Callable[[], None]
    ) -> AbstractContextManager[None]:
        """Call `changed` when one of these domains starts, ends or is suspended."""
        known, hosts = self.deployment.recorded(), self.deployment.hosts
        records = (known.get(f"{attributes.KIND}.{name}") for name in machines)
        places = [one.place for one in records if one and one.place.get("host") in hosts]
        return heard([(hosts.get(one["host"]), str(one["uuid"])) for one in places], changed)

    def trouble(self) -> str:
        """Nothing is shared: guests manage their services themselves, and hosts their guests."""
        return ""

    def power_off(self, machine: str, boot: str) -> None:
        """Force the domain off. Raises `Refused` if it has been restarted since that boot."""
        host, domain = self.deployment.locate(machine)
        if _is_on_since(host, domain, machine, boot):
            domains.cut_off(host, domain)

    def breaking(self) -> DomainBreaking:
        """Ways to break machines: from the inside, and by suspending their domains."""
        return DomainBreaking(self.reach, self.deployment)


@dataclass(frozen=True)
class DomainBreaking(GuestBreaking):
    """Implements `platforms.faults.Breaking`."""

    deployment: Deployment

    def own_clock(self, machine: str) -> bool:
        """A container has its host's clock."""
        return driver_of(self.deployment.host(self.deployment.place(machine))).own_kernel

    def freeze(self, machine: str, boot: str) -> None:
        """Suspend the domain. Raises `Refused` if it is off, or was restarted since that boot."""
        host, domain = self.deployment.locate(machine)
        if not _is_on_since(host, domain, machine, boot):
            raise Refused(f"{machine} is off and cannot be frozen")
        domains.suspend(host, domain)

    def thaw(self, machine: str) -> None:
        """Resume a suspended domain; one that is off stays off."""
        host, domain = self.deployment.locate(machine)
        if domains.is_on(domain):
            domains.start(host, domain)


def _is_on_since(host: Host, domain: Any, machine: str, boot: str) -> bool:
    """Whether the domain is on. Raises `Refused` if it has been restarted since that boot."""
    with explained(f"inspection of {machine}", host.name):
        is_on = domains.is_on(domain)
        if is_on and domains.boot(domain) != boot:
            raise Refused(f"{machine} was restarted in the meantime")
        return is_on


def hosts_of(settings: Settings) -> dict[str, Host]:
    """The hosts that a stack file names, by name; one that has no name is called `host`."""
    hosts = settings.hosts or {ONLY_HOST: LibvirtHost(uri=settings.uri)}
    return {
        name: Host(
            name,
            host.uri,
            host.pool or settings.pool,
            host.network or (None if host.macvtap else settings.network),
            host.macvtap or (None if host.network else settings.macvtap),
            host.image or settings.image,
        )
        for name, host in hosts.items()
    }
