"""The ports of machines; only those that the stack created are changed."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from pgstead.engine.resource import Data
from pgstead.errors import PlatformError
from pgstead.machine import Machine, Nic
from pgstead.platforms.openstack import groups
from pgstead.platforms.openstack.catalog import FoundPort, found_port
from pgstead.platforms.openstack.deployment import Deployment, given_port, own_nics
from pgstead.platforms.openstack.errors import explained

Key = tuple[str, int]
"""A machine and the number of its interface, from 0."""


def of_stack(deployment: Deployment) -> dict[Key, FoundPort]:
    """Every port that the stack created."""
    own = ((deployment.naming.port_of(port.description), port) for port in deployment.catalog.ports)
    return {key: port for key, port in own if key is not None}


def find(deployment: Deployment, machine: str, number: int) -> FoundPort | None:
    """A machine's own port, from this run or an earlier one."""
    mark = deployment.naming.port(machine, number)
    with explained(f"port of {machine}"):
        found = [found_port(one) for one in deployment.cloud.network.ports(description=mark)]
    # The cloud may ignore that filter and list all ports.
    return next((port for port in found if port.description == mark), None)


def ensure(deployment: Deployment, machine: Machine, *, new: bool = False) -> tuple[str, ...]:
    """The ids of the machine's ports, created if missing; a `new` machine has none yet."""
    nics = enumerate(machine.guest.nics)
    return tuple(_ensure(deployment, machine, number, nic, new=new) for number, nic in nics)


def _ensure(deployment: Deployment, machine: Machine, number: int, nic: Nic, *, new: bool) -> str:
    if (given := given_port(nic)) is not None:
        return deployment.catalog.port(given).id
    found = None if new else find(deployment, machine.name, number)
    if found is not None and _fits(deployment, found, nic):
        if _is_given(deployment, found):  # it is older than the stack's groups
            _put_into(deployment, found, groups.ids(deployment, machine, nic))
        return found.id
    if found is not None:  # from an earlier attempt with other settings
        delete(deployment, found)
    return _make(deployment, machine, number, nic)


def _fits(deployment: Deployment, found: FoundPort, nic: Nic) -> bool:
    network = deployment.network_of(nic)
    mac = nic.mac is None or found.mac == nic.mac.lower()
    return nic.address in found.addresses and found.network == network.id and mac


def claim(deployment: Deployment, machine: Machine) -> str | None:
    """Create the machine's port and give the address that neutron chose for it.

    None where addresses can be chosen, or the port exists already.
    """
    for number, nic in own_nics(machine).items():
        if nic.address != machine.address or not deployment.network_of(nic).chooses_addresses:
            continue
        found = find(deployment, machine.name, number)
        if found is None:
            _make(deployment, machine, number, nic, chosen=False)
            found = find(deployment, machine.name, number)
        return found.addresses[0] if found and found.addresses else None
    return None


def _make(
    deployment: Deployment, machine: Machine, number: int, nic: Nic, *, chosen: bool = True
) -> str:
    """Create a port with the interface's address.

    Unless the address is `chosen`, any address of its subnet will do, and it is in no group
    yet.
    """
    network = deployment.network_of(nic)
    subnet = deployment.subnet_of(nic)
    port = nic.port
    address = {"ip_address": nic.address} if chosen else {}
    wanted: dict[str, Any] = {
        "name": (port.name if port else None) or deployment.naming.server(machine.name),
        "description": deployment.naming.port(machine.name, number),
        "network_id": network.id,
        "fixed_ips": [{"subnet_id": subnet.id, **address}],
        "is_admin_state_up": port.admin_up if port else True,
        "security_group_ids": list(groups.ids(deployment, machine, nic)) if chosen else [],
    }
    if nic.mac is not None:
        wanted["mac_address"] = nic.mac
    what = f" with {nic.address}" if chosen else ""
    with explained(f"port of {machine.name}{what} on {network.name}"):
        return str(deployment.cloud.network.create_port(**wanted).id)


def set_groups(deployment: Deployment, machine: Machine) -> None:
    """Put the machine's own ports into the security groups that they should be in."""
    for number, nic in own_nics(machine).items():
        found = find(deployment, machine.name, number)
        if found is not None:
            _put_into(deployment, found, groups.ids(deployment, machine, nic))


def delete(deployment: Deployment, port: FoundPort) -> None:
    """Delete a port of the stack's own. Raises `PlatformError` if it is still in use."""
    if deployment.naming.port_of(port.description) is None:
        raise PlatformError(f"the port {port.name} was not made by this stack: it stays")
    with explained(f"port {port.name}"):
        deployment.cloud.network.delete_port(port.id, ignore_missing=True)


def delete_all(deployment: Deployment, machine: str, data: Data) -> None:
    """Delete a machine's own ports.

    Where its data stays, ports with addresses chosen by neutron stay too: its files and its
    cluster contain the address, and nobody can request the same one again.
    """
    for (name, _), port in of_stack(deployment).items():
        if name == machine and not (data is Data.KEEP and _is_given(deployment, port)):
            delete(deployment, port)


def dispose(deployment: Deployment, data: Data) -> None:
    """Delete the ports that `delete_all` left; where data stays, only take their groups."""
    for port in of_stack(deployment).values():
        if data is Data.DELETE:
            delete(deployment, port)
        else:
            _put_into(deployment, port, ())


def _is_given(deployment: Deployment, port: FoundPort) -> bool:
    return deployment.catalog.network(port.network).chooses_addresses


def _put_into(deployment: Deployment, port: FoundPort, wanted: Iterable[str]) -> None:
    if set(port.groups) != set(wanted):
        with explained(f"security groups of the port {port.name}"):
            deployment.cloud.network.update_port(port.id, security_group_ids=list(wanted))
