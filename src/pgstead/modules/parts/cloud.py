"""Variables of machines in a cloud; they have no effect on other platforms."""

from __future__ import annotations

from typing import Annotated, Any, Self

from pydantic import BeforeValidator, Field, model_validator

from pgstead.machine import Cloud
from pgstead.modules.parts.model import Mac, Many, MaybeAddress, MaybeLine, problem
from pgstead.spec import Line, Model


class NetworkPort(Model):
    """A port of a network: an existing one, or one that pgstead creates and removes."""

    id: MaybeLine = Field(
        default=None, description="Id or name of an existing port; no other key goes with it."
    )
    name: MaybeLine = Field(
        default=None, description="Name of the new port; by default that of the machine."
    )
    network_id: MaybeLine = Field(
        default=None,
        description="Network of the new port, by id or name; by default that of the platform.",
    )
    subnet_id: MaybeLine = Field(
        default=None,
        description="Subnet of its address, by id or name; by default one of the network.",
    )
    ip: MaybeAddress = Field(
        default=None, description="Fixed address; by default a free one, which the machine keeps."
    )
    mac: Mac = Field(default=None, description="MAC address; by default the cloud chooses one.")
    security_group_ids: Many[Line] | None = Field(
        default=None,
        description=(
            "Existing security groups, by id or name; [] for none. By default pgstead"
            " creates one that opens the ports that the machine serves."
        ),
    )
    admin_state_up: bool = Field(default=True, description="Whether the port lets traffic pass.")

    @model_validator(mode="after")
    def _exists_or_is_made(self) -> Self:
        others = sorted(self.model_fields_set - {"id"})
        if self.id is not None and others:
            raise problem("is for a new port, but `id` names an existing one", others[0])
        return self


def _named(value: Any) -> Any:
    if value == "":
        return None
    return {"id": value} if isinstance(value, str) else value


RequiredPort = Annotated[
    NetworkPort, BeforeValidator(_named, json_schema_input_type=NetworkPort | str)
]
"""A port; a text is an existing one's id or name."""

MaybePort = Annotated[
    NetworkPort | None, BeforeValidator(_named, json_schema_input_type=NetworkPort | str | None)
]
"""An optional network port; an empty text means none."""


class CloudServer(Model):
    """Keys of a machine in a cloud; what is left out is as `platform` says."""

    network_port: MaybePort = Field(
        default=None,
        description=(
            "Port that connects the machine: an existing one by id or name, or the keys"
            " of one to create."
        ),
    )
    keypair_name: MaybeLine = Field(
        default=None, description="Existing key pair whose key may log in."
    )
    availability_zone: MaybeLine = Field(
        default=None, description="Availability zone of the machine and its volumes."
    )
    security_groups: Many[Line] | None = Field(
        default=None,
        description=(
            "Existing security groups, by id or name; the same as network_port.security_group_ids."
        ),
    )
    server_group: MaybeLine = Field(
        default=None,
        description=(
            "Existing server group, by id or name; by default pgstead creates one for each cluster."
        ),
    )
    boot_from_volume: bool | None = Field(
        default=None, description="Whether the system disk is a volume, of os_size GiB."
    )
    volume_type: MaybeLine = Field(
        default=None, description="Type of the volumes that pgstead creates."
    )

    @model_validator(mode="after")
    def _groups_are_given_once(self) -> Self:
        port = self.network_port
        if self.security_groups is None or port is None:
            return self
        if port.id is not None:
            raise problem("is for a new port, but network_port names an existing one", _GROUPS)
        if port.security_group_ids is not None:
            raise problem("is already given in network_port", _GROUPS)
        return self


_GROUPS = "security_groups"


def cloud(variables: CloudServer, flavor: str | None) -> Cloud:
    """What only a server of a cloud has."""
    return Cloud(
        flavor=flavor,
        key_pair=variables.keypair_name,
        availability_zone=variables.availability_zone,
        server_group=variables.server_group,
        boot_from_volume=variables.boot_from_volume,
        volume_type=variables.volume_type,
    )
