"""The keys under `platform` for servers of an OpenStack cloud."""

from __future__ import annotations

from typing import ClassVar, Literal

from pydantic import Field, model_validator

from pgstead.spec.libvirt import LibvirtPlatform
from pgstead.spec.models import Line, Location, Model, Network, Problems, same_as
from pgstead.spec.postgresql_mirror import Mirrored
from pgstead.spec.virtual import AddressRange, FirstUser

ANYWHERE = "0.0.0.0/0"


class OpenStackPlatform(Model):
    """Servers of an OpenStack cloud. Images, flavors and networks are given by id or name."""

    is_remote: ClassVar[bool] = True

    kind: Literal["openstack"] = Field("openstack", description="Servers of an OpenStack cloud.")
    cloud: Line | None = Field(
        None,
        description=(
            "Name of the cloud in clouds.yaml. By default the environment decides:"
            " OS_CLOUD, or OS_AUTH_URL and the other OS_* variables."
        ),
    )
    region: Line | None = Field(None, description="Region, if the cloud has several.")
    image: Line | None = Field(
        None, description="Image of machines that have none of their own; it needs cloud-init."
    )
    flavor: Line | None = Field(None, description="Flavor of machines that have none of their own.")
    network: Line | None = Field(
        None,
        description="Network of the machines; by default the only one of the project.",
    )
    subnet: Line | None = Field(
        None,
        description="Subnet of the machines' addresses; by default the only one of the network.",
    )
    addresses: AddressRange | None = Field(
        None,
        description=(
            "Range of addresses for machines, e.g. 10.0.0.50-10.0.0.80. By default free"
            " addresses of the subnet, the last ones first."
        ),
    )
    availability_zones: tuple[Line, ...] = Field(
        (), description="Availability zones that the members of a cluster are spread over."
    )
    volume_zone: Line | None = Field(
        None,
        description="Availability zone of volumes; by default that of the machine, if it has one.",
    )
    key_pair: Line | None = Field(
        None, description="Existing key pair whose key may log in, besides pgstead's own."
    )
    security_groups: tuple[Line, ...] | None = Field(
        None,
        description=(
            "Existing security groups for the machines; [] for none. By default pgstead"
            " creates one for each kind of machine, which opens the ports that it serves."
        ),
    )
    allowed_networks: tuple[Network, ...] = Field(
        (ANYWHERE,),
        min_length=1,
        description=(
            "Networks that may reach the machines' services and ssh, in the security"
            " groups that pgstead creates. The machine that runs pgstead must be in one of"
            " them."
        ),
    )
    server_group: Literal["soft-anti-affinity", "anti-affinity", "none"] = Field(
        "soft-anti-affinity",
        description=(
            "Whether members of a cluster run on different hosts: if possible"
            " (soft-anti-affinity), always (anti-affinity), or not necessarily (none)."
        ),
    )
    boot_from_volume: bool = Field(
        False, description="Whether system disks are volumes instead of the flavor's own disk."
    )
    os_size: int | None = Field(
        None,
        ge=1,
        le=65536,
        description="Size of a system volume, in GiB; by default the minimum of the image.",
    )
    data_size: int | None = Field(
        None,
        ge=1,
        le=65536,
        description=(
            "Size of a separate data volume for etcd and PostgreSQL, in GiB. By default"
            " the machines of `cluster` get the sizes of their roles. Those of `modules` get"
            " none: their data is on the system disk, and is deleted with it."
        ),
    )
    volume_type: Line | None = Field(None, description="Volume type; by default the cloud's own.")
    delivery: Literal["reach", "user_data"] = Field(
        "reach",
        description=(
            "How machines get their software and configuration. reach: by ssh, whose host"
            " key is known in advance; user data, which every process on a machine can"
            " read, contains no other secrets. user_data: everything, secrets too, is in"
            " the user data, for machines that ssh cannot reach; a change then replaces"
            " the machine."
        ),
    )
    config_drive: bool = Field(
        True, description="Whether servers also get their user data on a disk (config drive)."
    )
    name_prefix: str = Field(
        "",
        pattern=r"^[A-Za-z0-9_.-]{0,40}$",
        description="Prefix of machines' names in the cloud, for stacks that share a project.",
    )
    admin: FirstUser = same_as(LibvirtPlatform, "admin")
    ssh_key: Location | None = same_as(LibvirtPlatform, "ssh_key")
    build_deadline: int = Field(
        600,
        ge=10,
        le=7200,
        description=(
            "Seconds to wait until the cloud has created a server or a volume. What an"
            " interrupted run left unfinished for that long is deleted and created again."
        ),
    )
    boot_deadline: int = same_as(LibvirtPlatform, "boot_deadline", ge=10, le=7200)
    cloud_init_deadline: int = Field(
        900,
        ge=0,
        le=14400,
        description=(
            "Seconds for a machine's first boot, counted anew at each package. With delivery:"
            " user_data it may be 0, not to wait, for clouds that show no console log."
        ),
    )
    postgresql_mirror: Mirrored = None

    @model_validator(mode="after")
    def _consistent(self) -> OpenStackPlatform:
        found: list[tuple[tuple[str | int, ...], str]] = []
        if self.os_size is not None and not self.boot_from_volume:
            found.append((("os_size",), "needs boot_from_volume: true"))
        if self.cloud_init_deadline == 0 and self.delivery != "user_data":
            found.append((("cloud_init_deadline",), "can be 0 only with delivery: user_data"))
        if found:
            raise Problems(found)
        return self
