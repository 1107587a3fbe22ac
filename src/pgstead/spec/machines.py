"""The keys that describe a cluster's machines, if they are virtual machines.

Modules use some of these models, too.
"""

from __future__ import annotations

from typing import Annotated, Any, Literal

from pydantic import Field

from pgstead.agent.common.urls import parse_url
from pgstead.spec.models import Line, Model, Port, checked_by


class TimeSource(Model):
    """An NTP server, or a pool of them."""

    url: str = Field(min_length=1, pattern=r"^\S+$", description="Host name or address.")
    options: tuple[Line, ...] = Field(
        default=(), description="Options as in chrony.conf, e.g. iburst or maxpoll 6."
    )


class MakeStep(Model):
    """When a wrong clock is set at once instead of slowly."""

    threshold: int | float = Field(
        default=0,
        ge=0,
        description="Set the clock at once if it is wrong by more than this, in seconds.",
    )
    limit: int = Field(
        default=0,
        description="Do so only in this many first updates; negative: at any time; 0: never.",
    )


class Chrony(Model):
    """Time synchronisation by chrony; if not enabled, the image's own service stays as it is."""

    enabled: bool = Field(default=False, description="Whether to install and configure chrony.")
    servers: tuple[TimeSource, ...] = Field(default=(), description="NTP servers.")
    pools: tuple[TimeSource, ...] = Field(default=(), description="Pools of NTP servers.")
    makestep: MakeStep = Field(
        default_factory=MakeStep, description="When to set the clock at once instead of slowly."
    )


class NodeExporter(Model):
    """The machine's metrics for Prometheus, served by plain HTTP on the machine's first address."""

    enabled: bool = Field(default=True, description="Whether metrics are served.")
    port: Port = Field(default=9100, description="Port that they are served on.")


class Download(Model):
    """An archive (.tar.gz) of programs, all in its one folder."""

    url: Annotated[Line, Field(pattern=r"^https://\S+$"), checked_by(parse_url)] = Field(
        repr=False, description="Where the archive is."
    )
    sha256: str = Field(
        pattern=r"^[0-9a-f]{64}$", description="Its SHA-256 checksum, in hexadecimal."
    )


PackageSource = Literal["distribution", "postgresql"]
"""Whose packages are installed: the distribution's, or those of PostgreSQL's own repository."""

PatroniInstall = Literal["venv", "package"]
Watchdog = Literal["softdog", "i6300esb", "off"]

_OS_SIZE = 10
"""GiB: a server's programs and logs; a thin disk takes room only as it fills."""


class Sizes(Model):
    """The size of a virtual machine."""

    vcpus: int = Field(2, ge=1, le=1024, description="Processors of each machine.")
    memory: int = Field(2048, ge=128, description="Memory of each machine, in MiB.")
    os_size: int | None = Field(
        None,
        ge=1,
        le=65536,
        description=f"Size of the system disk, in GiB; by default platform.os_size, or {_OS_SIZE}.",
    )
    image: Line | None = Field(
        None, description="Image that the system disk is cloned from; by default platform.image."
    )
    pool: Line | None = Field(
        None, description="Storage pool of the disks; by default the platform's."
    )
    flavor: Line | None = Field(
        None, description="Flavor of the machines in a cloud; by default platform.flavor."
    )
    availability_zones: tuple[Line, ...] = Field(
        (),
        description=(
            "Availability zones of a cloud that the machines are spread over, in this"
            " order; by default platform.availability_zones."
        ),
    )
    boot_from_volume: bool | None = Field(
        None,
        description=(
            "Whether the system disk in a cloud is a volume, of os_size GiB; by default"
            " platform.boot_from_volume."
        ),
    )
    volume_type: Line | None = Field(
        None, description="Volume type in a cloud; by default platform.volume_type."
    )


def _data_size(default: str) -> Any:
    """The field for the size of a data disk; `default` describes its default."""
    return Field(
        None,
        ge=0,
        le=65536,
        description="Size of the data disk, in GiB; 0: none, data lies on the system's disk. By "
        f"default platform.data_size, or {default}.",
    )


class EtcdMachine(Sizes):
    """An etcd member's virtual machine."""

    data_size: int | None = _data_size(
        "twice space_quota plus 2 GiB, since defragmenting makes a copy"
    )


class PostgresMachine(Sizes):
    """A PostgreSQL server's virtual machine."""

    memory: int = Field(4096, ge=128, description="Memory of each machine, in MiB.")
    data_size: int | None = _data_size("20 GiB")


class BalancerMachine(Sizes):
    """A load balancer's virtual machine."""

    vcpus: int = Field(1, ge=1, le=1024, description="Processors of each machine.")
    memory: int = Field(1024, ge=128, description="Memory of each machine, in MiB.")


class Machines(Model):
    """Settings of all machines of a cluster, if they are virtual machines."""

    chrony: Chrony = Field(default_factory=Chrony, description="Time synchronisation.")
    node_exporter: NodeExporter = Field(
        default_factory=NodeExporter, description="The machines' metrics for Prometheus."
    )
    install_dependencies: bool = Field(
        True,
        description="Whether to install packages; false for images that have everything.",
    )
    autostart: bool = Field(True, description="Whether the machines start when their host starts.")


def os_size(given: Sizes, platform: int | None) -> int:
    """GiB of a system's disk: the role's own, the platform's, or the default."""
    return given.os_size or platform or _OS_SIZE


def data_size(given: EtcdMachine | PostgresMachine, platform: int | None, default: int) -> int:
    """GiB of a data disk: the role's own, the platform's, or that default; 0 for none."""
    own = given.data_size if given.data_size is not None else platform
    return default if own is None else own
