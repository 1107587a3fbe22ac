"""The keys under `platform` for machines on libvirt hosts."""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Iterator
from typing import Annotated, ClassVar, Literal

from pydantic import AfterValidator, Field, model_validator

from pgstead.agent.common.urls import parse_url
from pgstead.spec.models import Image, Label, Location, Model, Problems, Text
from pgstead.spec.postgresql_mirror import Mirrored
from pgstead.spec.virtual import Address, AddressRange, FirstUser, Name

LOCAL = "qemu:///system"
_URI = re.compile(r"[a-z][a-z0-9+.-]*://\S*")


def _uri(value: str) -> str:
    if not _URI.fullmatch(value):
        raise ValueError("must be a libvirt URI such as qemu+ssh://root@host/system")
    # libvirt takes no password from a URI, and messages show the URI.
    login = parse_url(value).login
    return value.replace(login, login.partition(":")[0], 1)


def _subnet(value: str) -> str:
    try:
        network = ipaddress.IPv4Network(value)
    except ValueError as error:
        raise ValueError(f"must be an IPv4 network such as 10.20.0.0/24 ({error})") from None
    if network.prefixlen > 28:  # noqa: PLR2004 - a cluster has seven machines
        raise ValueError("must have room for 16 addresses: /28 or larger")
    return value


def driver(uri: str) -> str:
    """Which of libvirt's drivers a URI names: `qemu`, `lxc`."""
    return uri.partition(":")[0].partition("+")[0]


Uri = Annotated[Text, AfterValidator(_uri)]


class LibvirtHost(Model):
    """A host of virtual machines; by default everything is as the platform says."""

    uri: Uri = Field(
        description="Connection to libvirt on this host, e.g. qemu+ssh://root@host/system."
    )
    pool: Name | None = Field(None, description="The storage pool for volumes on this host.")
    network: Name | None = Field(None, description="The libvirt network on this host.")
    macvtap: Name | None = Field(
        None,
        description=(
            "Network interface of this host that machines share by macvtap, instead of a network."
        ),
    )
    image: Image | None = Field(None, description="The base image on this host.")


class LibvirtNetwork(Model):
    """A libvirt network that pgstead creates and removes."""

    subnet: Annotated[Text, AfterValidator(_subnet)] = Field(
        description="IPv4 network, e.g. 10.20.0.0/24; the host gets the first address."
    )
    mode: Literal["nat", "route", "open", "isolated"] = Field(
        "nat", description="Connection to other networks; isolated: none."
    )


class LibvirtPool(Model):
    """A storage pool of the type `dir` that pgstead creates, and removes once it is empty."""

    path: Annotated[Text, Field(pattern=r"^/.+")] = Field(description="Its folder on the host.")


class LibvirtPlatform(Model):
    """Virtual machines on one or more libvirt hosts."""

    is_remote: ClassVar[bool] = True

    kind: Literal["libvirt"] = Field("libvirt", description="Virtual machines by libvirt.")
    uri: Uri = Field(
        LOCAL,
        description=(
            "Connection to libvirt, if there is one host. With lxc:///system, machines"
            " are containers that share the kernel of this host."
        ),
    )
    hosts: dict[Label, LibvirtHost] = Field(
        {}, description="Several hosts, by name. The members of a cluster are spread over them."
    )
    image: Image | None = Field(
        None,
        description=(
            "Base image of machines that have none of their own: the name of a volume,"
            " POOL/VOLUME, or the path of a file to upload. ./PATH starts from the stack"
            " file's folder."
        ),
    )
    os_size: int | None = Field(
        None,
        ge=1,
        le=65536,
        description="Size of a system disk, in GiB; by default the size of the image.",
    )
    data_size: int | None = Field(
        None,
        ge=1,
        le=65536,
        description=(
            "Size of a separate data disk for etcd and PostgreSQL, in GiB. By default"
            " the machines of `cluster` get the sizes of their roles. Those of `modules` get"
            " none: their data is on the system disk."
        ),
    )
    pool: Name = Field("default", description="The storage pool for volumes.")
    network: Name | None = Field(
        None, description="The libvirt network; by default the one called default."
    )
    macvtap: Name | None = Field(
        None,
        description=(
            "Network interface of the host that machines share by macvtap, instead of a network."
        ),
    )
    networks: dict[Name, LibvirtNetwork] = Field(
        {}, description="Networks that pgstead creates on each host."
    )
    pools: dict[Name, LibvirtPool] = Field(
        {}, description="Storage pools that pgstead creates on each host."
    )
    addresses: AddressRange | None = Field(
        None,
        description=(
            "Range of addresses for machines, e.g. 192.168.1.50-192.168.1.80. By default"
            " free addresses of the network. Those in its DHCP range are reserved there."
        ),
    )
    prefix_length: int | None = Field(
        None,
        ge=1,
        le=32,
        description="Length of the network prefix, in bits; by default that of the network.",
    )
    gateway: Address | None = Field(
        None, description="Default gateway; by default that of the network."
    )
    dns_servers: tuple[Address, ...] = Field((), description="DNS servers of the machines.")
    virt_type: Literal["auto", "kvm", "qemu"] = Field(
        "auto",
        description="kvm, or qemu for emulation. auto uses kvm where the host offers it.",
    )
    cpu: Name | None = Field(
        None,
        description=(
            "CPU model: host-passthrough, host-model, maximum, or the name of a model. By"
            " default host-passthrough with kvm, and maximum without."
        ),
    )
    machine_type: Name | None = Field(
        None, description="Machine type, e.g. q35; by default the emulator's own."
    )
    name_prefix: Annotated[Text, Field(pattern=r"^[A-Za-z0-9_.-]{0,40}$")] = Field(
        "", description="Prefix of machines' names in libvirt, for stacks that share a host."
    )
    admin: FirstUser = Field(
        default_factory=FirstUser, description="First user of machines that have none of their own."
    )
    reach: Literal["ssh", "guest_agent", "none"] = Field(
        "ssh",
        description=(
            "How pgstead connects to running machines. By default machines that have only"
            " macvtap interfaces are reached through the guest agent, since their host"
            " cannot reach them by network. With none, pgstead cannot inspect a machine"
            " or change it after its first boot: a change of its software replaces the"
            " machine."
        ),
    )
    ssh_key: Location | None = Field(
        None, description="Private SSH key that pgstead logs in with; by default it makes one."
    )
    boot_deadline: int = Field(
        300, ge=10, le=7200, description="Seconds to wait until a new machine can be reached."
    )
    cloud_init_deadline: int = Field(
        900,
        ge=30,
        le=14400,
        description="Seconds for a machine's first boot, counted anew at each package.",
    )
    postgresql_mirror: Mirrored = None

    @model_validator(mode="after")
    def _consistent(self) -> LibvirtPlatform:
        found: list[tuple[tuple[str | int, ...], str]] = []
        if self.hosts and "uri" in self.model_fields_set:
            found.append((("uri",), "belongs to each of the hosts"))
        if self.network is not None and self.macvtap is not None:
            found.append((("macvtap",), "cannot be given together with network"))
        for name, host in self.hosts.items():
            if host.network is not None and host.macvtap is not None:
                where = ("hosts", name, "macvtap")
                found.append((where, "cannot be given together with network"))
        found.extend(((name,), words) for name, words in self._of_containers())
        if found:
            raise Problems(found)
        return self

    def _of_containers(self) -> Iterator[tuple[str, str]]:
        """What does not go with containers, by the setting's name."""
        drivers = {driver(one) for one in ([h.uri for h in self.hosts.values()] or [self.uri])}
        if "lxc" not in drivers:
            return
        if self.reach == "guest_agent":
            yield "reach", "cannot be guest_agent: containers have no agent, ssh reaches them"
        if self.macvtap is not None:
            yield "macvtap", "cannot be used for containers: their host could not reach them"
        for name in ("virt_type", "cpu", "machine_type"):
            if drivers == {"lxc"} and name in self.model_fields_set:
                yield name, "is for virtual machines, but the URI creates containers"
