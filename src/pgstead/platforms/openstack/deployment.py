"""One stack in its cloud: what the steps of all of its machines share."""

from __future__ import annotations

import threading
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any

from pgstead.engine.resource import Recorded, Resource
from pgstead.machine import Machine, Nic
from pgstead.platforms.guests.keys import Keys
from pgstead.platforms.guests.roles import Wanted, rules
from pgstead.platforms.guests.running_machine import RunningMachine
from pgstead.platforms.guests.ssh import SshWays
from pgstead.platforms.openstack.catalog import Catalog, Network, Subnet
from pgstead.platforms.openstack.connection import Cloud
from pgstead.platforms.openstack.names import Naming
from pgstead.reach.base import Reach
from pgstead.spec.openstack import OpenStackPlatform


@dataclass
class Deployment:
    """A stack's settings, names, connection to the cloud, SSH keys and ways into machines."""

    settings: OpenStackPlatform
    naming: Naming
    cloud: Cloud
    catalog: Catalog
    keys: Keys
    reach_of: SshWays | None
    recorded: Callable[[], Mapping[str, Recorded]]
    machines: dict[str, Machine] = field(default_factory=dict)
    """The wanted machines, by name: the groups of their roles allow each other in."""

    grouped: Mapping[str, frozenset[Wanted]] | None = None
    """What the stack's own security groups allow in, since this command last updated them."""

    untouched: set[str] = field(default_factory=set)
    """Machines that were never created: nothing of them existed, or was recorded, at the last
    look at everything."""

    making: threading.RLock = field(default_factory=threading.RLock)
    """Held while something that machines share is looked up and created."""

    def expect(self, *machines: Machine) -> None:
        """Add wanted machines."""
        with self.making:
            self.machines |= {one.name: one for one in machines}

    @property
    def wanted(self) -> Mapping[str, frozenset[Wanted]]:
        """What the stack's own security groups should allow in, by role."""
        with self.making:
            machines = list(self.machines.values())
        own = [machine for machine in machines if any(map(self._is_own, machine.guest.nics))]
        others = [machine for machine in machines if not all(map(self._is_own, machine.guest.nics))]
        ssh = self.settings.delivery == "reach"
        return rules(own, self.settings.allowed_networks, ssh=ssh, ungrouped=others)

    def _is_own(self, nic: Nic) -> bool:
        """Whether the interface is in a group that the stack creates."""
        return given_port(nic) is None and self.given_groups(nic) is None

    def given_groups(self, nic: Nic) -> tuple[str, ...] | None:
        """The existing groups that the stack file names for it; None for the role's own."""
        groups = nic.port.security_groups if nic.port else None
        return self.settings.security_groups if groups is None else groups

    def network_of(self, nic: Nic) -> Network:
        """The network of an interface whose port the stack creates."""
        return self.catalog.network(nic.network_id or nic.network_name or self.settings.network)

    def subnet_of(self, nic: Nic) -> Subnet:
        """The subnet of an interface whose port the stack creates."""
        network, subnet = self.network_of(nic), nic.port.subnet if nic.port else None
        named = nic.network_id or nic.network_name
        return self.catalog.subnet(network, subnet or (None if named else self.settings.subnet))

    def begin(self, machine: str) -> bool:
        """Note that a machine is created now; True the first time, when nothing of it exists."""
        with self.making:
            known = machine in self.untouched
            self.untouched.discard(machine)
            return known

    def guest(self, resource: Resource) -> RunningMachine:
        """A resource's running machine, to work in."""
        return RunningMachine(resource.body, self.name, self.reach(resource.place))

    def reach(self, place: Mapping[str, Any]) -> Reach | None:
        """The way into the machine at that place; None where the stack file allows none."""
        if self.reach_of is None:
            return None
        user = str(place.get("user") or self.settings.admin.user)
        return self.reach_of(str(place["machine"]), str(place["address"]), user)

    @property
    def name(self) -> str:
        """The cloud, in words."""
        return f"the cloud {self.settings.cloud}" if self.settings.cloud else "the cloud"


def given_port(nic: Nic) -> str | None:
    """The existing port that the stack file names for an interface; None if the stack makes one."""
    return nic.port.existing if nic.port else None


def own_nics(machine: Machine) -> dict[int, Nic]:
    """The interfaces whose ports the stack creates, by their numbers."""
    return {n: nic for n, nic in enumerate(machine.guest.nics) if given_port(nic) is None}
