"""The variables of every module's machine: size, disks, first user."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import replace
from typing import Self

from pydantic import Field, model_validator

from pgstead.machine import Admin, Disk, Guest, Size
from pgstead.modules.base import Context, Facts
from pgstead.modules.parts.certificates import Issuing
from pgstead.modules.parts.cloud import CloudServer, cloud
from pgstead.modules.parts.interfaces import Interfaces, nics_of
from pgstead.modules.parts.model import HostName, MaybeLine, problem, reveal
from pgstead.spec import Model, Secret
from pgstead.spec.machines import Chrony, Machines, NodeExporter
from pgstead.spec.models import same_as

_NOT_OF_VIRTUAL_MACHINES = ("name", "ip", "ca", "chrony", "install_dependencies")
_OF_A_WHOLE_SYSTEM = (
    "container_registry",
    "container_runtime",
    "fluentbit",
    "fluentbit_dynamic_config",
    "fluentd",
)
_ON_LIBVIRT_ONLY = (
    "vcpus",
    "memory",
    "pool",
    "cloud_init_volume_pool",
    "cloud_init_volume_name",
    "autostart",
)


class SystemVariables(Model):
    """Variables about the software and the first user of every machine."""

    ssh_admin_user: MaybeLine = Field(
        default=None,
        pattern=r"^[a-z_][a-z0-9_-]{0,31}$",
        description="First user, who may become root; by default that of the platform: ubuntu.",
    )
    admin_user_password: Secret | None = Field(
        default=None,
        description="Password of that user for the console; it is never accepted by SSH.",
    )
    ssh_admin_public_key: MaybeLine = Field(
        default=None, description="Public SSH key that may log in as that user."
    )
    running: bool = Field(default=True, description="Whether the machine runs.")
    chrony: Chrony = Field(default_factory=Chrony, description="Time synchronisation.")
    node_exporter: NodeExporter = Field(
        default_factory=NodeExporter, description="The machine's metrics for Prometheus."
    )
    install_dependencies: bool = same_as(Machines, "install_dependencies")


class DataDisk(Model):
    """Disk of a machine that holds data."""

    data_volume_id: MaybeLine = Field(
        default=None,
        description="Existing volume for the data; it is formatted only if it is empty.",
    )
    data_size: int | None = Field(
        default=None,
        ge=0,
        description=(
            "Size of a separate data disk to create, in GiB; 0: none, data is on the"
            " system disk. By default platform.data_size."
        ),
    )

    @model_validator(mode="after")
    def _one_data_disk(self) -> Self:
        if self.data_volume_id is not None and self.data_size is not None:
            raise problem(
                "is for a new disk, but data_volume_id names an existing one", "data_size"
            )
        return self


class MachineVariables(Interfaces, SystemVariables, Issuing):
    """Keys of every module's machine.

    On the platform local, machines share one kernel: size, disks, interfaces and the first user
    have no effect there.
    """

    name: HostName = Field(description="Name of the machine, and its host name.")
    host: MaybeLine = Field(
        default=None,
        description=(
            "On the platform hosts: the one of platform.hosts that it runs on. By default the first"
            " without a machine of its kind."
        ),
    )
    vcpus: int = Field(default=2, ge=1, le=1024, description="Processors of the machine.")
    memory: int = Field(default=8192, ge=128, description="Memory of the machine, in MiB.")
    flavor: MaybeLine = Field(
        default=None,
        description="Flavor in a cloud, by id or name; by default that of the platform.",
    )
    volume_id: MaybeLine = Field(
        default=None, description="Existing volume with the system, instead of `image`."
    )
    image: MaybeLine = Field(
        default=None,
        description=(
            "Volume that the system disk is cloned from; in a cloud, an image by id"
            " or name. By default that of the platform."
        ),
    )
    os_size: int | None = Field(
        default=None,
        ge=1,
        description="Size of the system disk, in GiB; by default that of the platform.",
    )
    pool: MaybeLine = Field(
        default=None, description="Storage pool of the disks that pgstead creates."
    )
    cloud_init_volume_pool: MaybeLine = Field(
        default=None,
        description=("Storage pool of the cloud-init volume."),
    )
    cloud_init_volume_name: MaybeLine = Field(
        default=None,
        description="Name of that volume; by default NAME-cloud-init.iso.",
    )
    autostart: bool = Field(
        default=True, description="Whether the machine starts when its host starts."
    )

    @model_validator(mode="after")
    def _one_system(self) -> Self:
        if self.volume_id is not None:
            for name in ("image", "os_size"):
                if getattr(self, name) is not None:
                    raise problem("is for a new disk, but volume_id names an existing one", name)
        return self


class DataMachineVariables(DataDisk, MachineVariables):
    """Variables of every machine with a data disk."""

    @model_validator(mode="after")
    def _two_disks(self) -> Self:
        if self.data_volume_id is not None and self.data_volume_id == self.volume_id:
            raise problem("is also the volume of the system", "data_volume_id")
        return self


def guest(
    variables: MachineVariables,
    context: Context,
    address: str,
    *,
    data: Disk | None = None,
    watchdog: str | None = None,
) -> Guest:
    """The hardware of a virtual machine; empty where machines share a kernel.

    `data` describes the data disk: its mount, owner and mode. `watchdog` is the model of a virtual
    device.
    """
    if context.facts.shares_kernel:
        return Guest()
    if context.facts.shares_host:
        return Guest(install=variables.install_dependencies)
    if data and isinstance(variables, DataDisk):
        data = replace(data, volume_id=variables.data_volume_id, size=variables.data_size)
    return Guest(
        size=Size(variables.vcpus, variables.memory),
        os_disk=Disk(
            "os",
            volume_id=variables.volume_id,
            base=variables.image,
            size=variables.os_size,
            pool=variables.pool,
        ),
        data_disk=data and replace(data, pool=variables.pool),
        nics=nics_of(variables, address),
        admin=_admin(variables),
        seed_pool=variables.cloud_init_volume_pool,
        seed_name=variables.cloud_init_volume_name or f"{variables.name}-cloud-init.iso",
        running=variables.running,
        autostart=variables.autostart,
        install=variables.install_dependencies,
        watchdog=watchdog,
        cloud=cloud(variables, variables.flavor),
    )


def without_effect(variables: MachineVariables, context: Context, *others: str) -> tuple[str, ...]:
    """A warning about variables that have no effect on this platform.

    `others` are the module's own variables that are only for machines with their own kernel.
    """
    idle, why = _idle(context.facts, others)
    given = sorted(idle & variables.model_fields_set)
    if not given:
        return ()
    which = "has" if len(given) == 1 else "have"
    return (f"{', '.join(given)} {which} no effect: {why}.",)


def _idle(facts: Facts, others: Collection[str]) -> tuple[set[str], str]:
    """The variables without effect on the platform, and why."""
    used = {*Issuing.model_fields, *_NOT_OF_VIRTUAL_MACHINES, "host"}
    if facts.shares_kernel:
        idle = {*DataMachineVariables.model_fields, *others} - used
        return idle, "machines of this platform share one kernel"
    if facts.shares_host:
        idle = {*DataMachineVariables.model_fields} - used
        idle |= {"chrony"} | {one for one in others if one in _OF_A_WHOLE_SYSTEM}
        return idle, "whoever set up the hosts sees to that"
    if facts.platform == "libvirt":
        return {*CloudServer.model_fields, "flavor"}, "this platform is not a cloud"
    if facts.platform == "openstack":
        interfaces = {*Interfaces.model_fields} - {*CloudServer.model_fields} - used
        return interfaces | {*_ON_LIBVIRT_ONLY}, "in a cloud, use flavor, network_port and image"
    return set(), ""


def _admin(variables: MachineVariables) -> Admin:
    return Admin(
        user=variables.ssh_admin_user,
        public_key=variables.ssh_admin_public_key,
        password=reveal(variables.admin_user_password) or None,
    )
