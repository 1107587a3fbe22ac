"""The network interfaces of a machine, in every form that a stack file may give them.

All modules take all forms: one interface by keys such as `network_id`, lists such as
`libvirt_networks`, or a cloud's `network_port`. They are translated here, and only here:
`nics_of` makes `Nic`s of them, which is all that other code sees.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import Annotated, Any, Self

from pydantic import BeforeValidator, Field, model_validator

from pgstead.machine import Nic, Port
from pgstead.modules.parts.cloud import CloudServer
from pgstead.modules.parts.model import (
    AnyAddress,
    Blank,
    Mac,
    Many,
    MaybeAddress,
    MaybeLine,
    problem,
)
from pgstead.spec import Line, Model
from pgstead.spec.virtual import Address

LISTS = ("libvirt_network", "libvirt_networks", "macvtap_interfaces")
"""The variables that are lists of interfaces; services bind to the first one of the first list."""


def _number(value: object) -> object:
    return int(value) if isinstance(value, str) and value.isdecimal() else value


PrefixLength = Annotated[Annotated[int, Field(ge=1, le=32)] | None, BeforeValidator(_number), Blank]
"""Length of a network's prefix, in bits; may be written as a text, and an empty one is none."""


class _Interface(Model):
    """What interfaces of both kinds have."""

    ip: MaybeAddress = Field(
        default=None,
        description="Address of the machine on it; only the first interface can do without.",
    )
    mac: Mac = Field(default=None, description="MAC address; by default pgstead makes one.")
    prefix_length: PrefixLength = Field(
        default=None,
        description="Length of the network prefix, in bits; by default that of the platform.",
    )
    gateway: MaybeAddress = Field(default=None, description="The network's gateway.")
    dns_servers: Many[Address] = Field(default=(), description="DNS servers.")


class LibvirtNetwork(_Interface):
    """An interface on a libvirt network."""

    network_id: MaybeLine = Field(
        default=None, description="UUID of the network, instead of network_name."
    )
    network_name: MaybeLine = Field(
        default=None, description="Name of the network, instead of network_id."
    )

    @model_validator(mode="after")
    def _one_network(self) -> Self:
        if (self.network_id is None) == (self.network_name is None):
            raise ValueError("give one of network_id and network_name, and leave the other empty")
        return self


class MacvtapInterface(_Interface):
    """An interface that shares one of the host's."""

    interface: Line = Field(min_length=1, description="Interface of the host.")


def _as_list(value: Any) -> Any:
    """A mapping of empty values is Terraform's way to say that there is no interface."""
    if isinstance(value, dict):
        return (value,) if any(value.values()) else ()
    return () if value is None else value


def _mapping_or_list(schema: dict[str, Any]) -> None:
    items = schema.pop("items")
    schema.pop("type")
    schema["anyOf"] = [items, {"type": "array", "items": items}]


class Interfaces(CloudServer):
    """Networks of a machine; by default that of the platform.

    Either lists of interfaces, or one interface by network_id or macvtap_interface, or a cloud's
    port. On the platform local, only `ip` has an effect.
    """

    ip: Annotated[AnyAddress | None, Blank] = Field(
        default=None, description="Address of the machine; by default pgstead finds a free one."
    )
    mac: Mac = Field(default=None, description="MAC address; by default pgstead makes one.")
    network_id: MaybeLine = Field(
        default=None, description="UUID of the machine's libvirt network."
    )
    macvtap_interface: MaybeLine = Field(
        default=None,
        description="Interface of the host that the machine shares, instead of network_id.",
    )
    macvtap_vm_interface_name_match: Line = Field(
        default="en*",
        min_length=1,
        description=(
            "Pattern for the interface's name in the machine; only with macvtap_interface."
        ),
    )
    macvtap_subnet_prefix_length: PrefixLength = Field(
        default=None,
        description="Length of the network prefix, in bits; only with macvtap_interface.",
    )
    macvtap_gateway_ip: MaybeAddress = Field(
        default=None, description="Default gateway; only with macvtap_interface."
    )
    macvtap_dns_servers: Many[Address] = Field(
        default=(), description="DNS servers; only with macvtap_interface."
    )
    libvirt_network: Annotated[Many[LibvirtNetwork], BeforeValidator(_as_list)] = Field(
        default=(),
        description="Interfaces on libvirt networks: one, or a list.",
        json_schema_extra=_mapping_or_list,
    )
    libvirt_networks: Many[LibvirtNetwork] = Field(
        default=(), description="Another name of libvirt_network."
    )
    macvtap_interfaces: Many[MacvtapInterface] = Field(
        default=(), description="Interfaces that share one of the host's."
    )

    @property
    def listed(self) -> tuple[LibvirtNetwork | MacvtapInterface, ...]:
        """The interfaces of all lists."""
        return (*self.libvirt_network, *self.libvirt_networks, *self.macvtap_interfaces)

    @property
    def wanted_ip(self) -> str | None:
        """The machine's address, if these variables give one."""
        found: str | None = wanted_address(partial(getattr, self))
        return found

    @model_validator(mode="after")
    def _one_form(self) -> Self:
        if self.libvirt_network and self.libvirt_networks:
            raise ValueError("give one of libvirt_network and libvirt_networks")
        if self.network_id is not None and self.macvtap_interface is not None:
            raise ValueError("give one of network_id and macvtap_interface")
        flat = [name for name in ("network_id", "macvtap_interface", "mac") if getattr(self, name)]
        if self.listed and flat:
            raise ValueError(
                f"{flat[0]} cannot be used with a list of interfaces: put it into the list"
            )
        if self.network_port is not None and (self.listed or flat):
            raise problem("cannot be used with interfaces of libvirt", "network_port")
        return self

    @model_validator(mode="after")
    def _about_a_macvtap_interface(self) -> Self:
        about = (
            "macvtap_vm_interface_name_match",
            "macvtap_subnet_prefix_length",
            "macvtap_gateway_ip",
            "macvtap_dns_servers",
        )
        fields = type(self).model_fields
        given = [name for name in about if getattr(self, name) != fields[name].default]
        if given and self.macvtap_interface is None:
            raise problem("needs macvtap_interface", given[0])
        return self

    @model_validator(mode="after")
    def _addresses_are_known(self) -> Self:
        if self.listed and self.ip is not None and self.listed[0].ip not in (None, self.ip):
            raise problem(f"is {self.ip}, but the first interface's is {self.listed[0].ip}", "ip")
        port = self.network_port
        if port is not None and self.ip is not None and port.ip not in (None, self.ip):
            raise problem(f"is {self.ip}, but network_port's is {port.ip}", "ip")
        if any(one.ip is None for one in self.listed[1:]):
            raise ValueError("every interface but the first needs its ip")
        return self


def wanted_address(get: Callable[[str], Any]) -> Any:
    """The address that a module's variables give, by `get(variable)`; None if they give none.

    Other modules may refer to it before the variables are checked: then it may be anything.
    """
    if ip := get("ip"):
        return ip
    for name in (*LISTS, "network_port"):
        if given := _as_list(get(name)):
            is_list = isinstance(given, Sequence) and not isinstance(given, str)
            first = given[0] if is_list else given
            found = first.get("ip") if isinstance(first, Mapping) else getattr(first, "ip", None)
            return found or None
    return None


def existing_port(get: Callable[[str], Any]) -> str | None:
    """The cloud's existing port that a module's variables name, by `get(variable)`, if they do.

    Its address is the machine's. The variables may not be checked yet.
    """
    given = get("network_port")
    named = given.get("id") if isinstance(given, Mapping) else given
    return named if isinstance(named, str) and named else None


def nics_of(variables: Interfaces, address: str) -> tuple[Nic, ...]:
    """The machine's interfaces; the first one has its address."""
    if variables.listed:
        return tuple(_listed_nic(one, one.ip or address) for one in variables.listed)
    port, groups = variables.network_port, variables.security_groups
    if port is not None:
        groups = port.security_group_ids if groups is None else groups
        nic = Nic(
            address,
            network_id=port.network_id,
            mac=port.mac,
            port=Port(port.id, port.name, port.subnet_id, groups, port.admin_state_up),
        )
        return (nic,)
    macvtap = variables.macvtap_interface
    nic = Nic(
        address,
        prefix_length=variables.macvtap_subnet_prefix_length,
        network_id=variables.network_id,
        macvtap=macvtap,
        mac=variables.mac,
        gateway=variables.macvtap_gateway_ip,
        dns_servers=variables.macvtap_dns_servers,
        match=None if macvtap is None else variables.macvtap_vm_interface_name_match,
        port=None if groups is None else Port(security_groups=groups),
    )
    return (nic,)


def _listed_nic(one: LibvirtNetwork | MacvtapInterface, address: str) -> Nic:
    nic = Nic(
        address,
        prefix_length=one.prefix_length,
        mac=one.mac,
        gateway=one.gateway,
        dns_servers=one.dns_servers,
    )
    if isinstance(one, MacvtapInterface):
        return replace(nic, macvtap=one.interface)
    return replace(nic, network_id=one.network_id, network_name=one.network_name)
